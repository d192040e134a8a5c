/** Finds the source addresses with which other hosts and their containers reach a local address. Pure. */
import { type LeaseSnapshot, leaseSide } from '../../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { sliceOf } from '../../../cluster/state/networks/named-network.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { type Cidr, cidrContains, hostCidr } from '../../../lib/net/cidr.ts';
import { mergeCidrs } from '../../../lib/net/cidr-set.ts';
import { type Family, type Ip, ipFamily } from '../../../lib/net/ip.ts';
import type { ClosedGroup } from './holds.ts';
import type { Closure } from './reuse-tables.ts';

export type Leases = Pick<LeaseSnapshot<unknown>, 'peers' | 'networks'>;

/** Splits the groups by network and address family, and replaces their hosts with those hosts' addresses. */
export function closuresOf(groups: readonly ClosedGroup[], leases: Leases): readonly Closure[] {
  const rangeOf = (address: Ip): Cidr | undefined =>
    leases.networks?.list.find(({ range }) => cidrContains(range, address))?.range;
  return groups.flatMap((group) => {
    const hosts = new Set(group.hosts);
    const parts = groupBy(group.addresses, (address) => rangeOf(address) ?? ipFamily(address));
    return [...parts].flatMap(([part, addresses]) => {
      const sources =
        typeof part === 'number' ? onSharedNetwork(leases, hosts, part) : onNamedNetwork(leases, hosts, part);
      return sources.length === 0 ? [] : { addresses, sources: mergeCidrs(sources) };
    });
  });
}

function onSharedNetwork({ peers }: Leases, hosts: ReadonlySet<NodeId>, family: Family): readonly Cidr[] {
  return peers.flatMap((lease) => {
    const side = hosts.has(lease.nodeId) ? leaseSide(lease, family) : null;
    if (side === null) return [];
    return lease.attributes.behindNat ? [side.subnet] : [side.subnet, hostCidr(side.publicIp)];
  });
}

function onNamedNetwork({ networks }: Leases, hosts: ReadonlySet<NodeId>, range: Cidr): readonly Cidr[] {
  const slots = networks?.slots.filter(({ nodeId }) => hosts.has(nodeId)) ?? [];
  return slots.flatMap(({ slot }) => sliceOf(range, slot) ?? []);
}
