/** The addresses of hosts, and filters for a host's container list and names. Pure. */
import type { HostList, HostNames } from '../../cluster/state/containers/host-list.ts';
import { networkOfKey } from '../../cluster/state/containers/names.ts';
import { subnetsOf } from '../../cluster/state/leases/lease.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import type { Member } from '../../cluster/state/members/member.ts';
import { type ClusterState, ownLease } from '../../cluster/state/state.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { cached, NONE } from '../../lib/collections/immutable.ts';
import { type Cidr, cidrBase, cidrContains } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';

/**
 * A host's public addresses. For a host behind NAT, whose public addresses lead to a router, the base addresses of its
 * subnets are returned instead.
 */
export function hostAddresses(state: ClusterState, { nodeId, address, behindNat }: Member): readonly Ip[] {
  const lease = ownLease(state, nodeId);
  if (behindNat) return lease === undefined ? [] : subnetsOf(lease).map(cidrBase);
  const { publicIp, publicIpv6 } = lease?.attributes ?? {};
  return [...new Set([publicIp ?? address, publicIpv6 ?? address])].filter((ip) => !isPlaceholder(ip));
}

/**
 * Another host's container list without the addresses in `shadowed`, which would lead to containers of this host. The
 * names stay, without addresses, so that they do not resolve to another container of the same name.
 */
export function withoutShadowed(list: HostList, shadowed: readonly Cidr[]): HostList {
  if (shadowed.length === 0) return list;
  const isUsable = (ip: Ip): boolean => !shadowed.some((range) => cidrContains(range, ip));
  return {
    ...list,
    containers: list.containers.map((one) => ({ ...one, addresses: one.addresses.filter(isUsable) })),
    groups: list.groups.map((group) => ({
      ...group,
      containers: group.containers.filter(({ address }) => isUsable(address)),
    })),
    identities: list.identities.filter(({ address }) => isUsable(address)),
  };
}

/** The part of a host's names that is on one network; undefined stands for the shared network. */
export function namesOn({ containers, ownedNames }: HostNames, network: string | undefined): HostNames {
  return {
    containers: containersByNetwork(containers).get(network) ?? NONE,
    ownedNames: ownedNamesByNetwork(ownedNames).get(network) ?? NONE,
  };
}

const containersByNetwork = cached((containers: HostNames['containers']) =>
  groupBy(containers, ({ network }) => network),
);

const ownedNamesByNetwork = cached((keys: HostNames['ownedNames']) => groupBy(keys, networkOfKey));
