/**
 * Finds the address ranges that belong to other hosts but are routed to a bridge of this host. That happens when
 * this host returns after its subnet or slices were given to another host, because its containers keep their
 * addresses. Pure.
 */
import { type LeaseSnapshot, ownSubnets, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { bridgeOf, sliceLength, sliceOf } from '../../cluster/state/networks/named-network.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { type BridgeRange, bridgeRanges, type Interfaces, isDown } from '../../lib/net/bridges.ts';
import { type Cidr, cidrContains, cidrCovers, cidrOf } from '../../lib/net/cidr.ts';

type Leases = LeaseSnapshot<NetworkConfig>;

export interface ShadowedSubnet extends BridgeRange {
  readonly holder: NodeId;
}

/** The bridges within the subnets of other hosts. A wider bridge shadows nothing, because the route to the host wins. */
export function shadowedSubnets(interfaces: Interfaces, leases: Leases): readonly ShadowedSubnet[] {
  const { config, peers } = leases;
  if (config.Backend.Type === 'alloc') return [];
  const own = ownSubnets(leases);
  return bridgeRanges(interfaces).flatMap(({ bridge, range }) => {
    const covers = (subnet: Cidr | undefined): boolean => subnet !== undefined && cidrCovers(subnet, range);
    const isInCluster = covers(config.Network) || covers(config.IPv6Network);
    if (!isInCluster || own.some(covers) || isDown(interfaces, bridge)) return [];
    const holder = peers.find((peer) => subnetsOf(peer).some(covers));
    return holder === undefined ? [] : [{ bridge, range, holder: holder.nodeId }];
  });
}

/** The ranges, in all networks, in which an address of another host's container may be that of a local container. */
export function shadowedRanges(interfaces: Interfaces, leases: Leases): readonly Cidr[] {
  return [
    ...shadowedSubnets(interfaces, leases).map(({ range }) => range),
    ...formerSlices(interfaces, leases),
  ];
}

/**
 * The slices that this host's bridges still use, although they are no longer this host's. A named network's bridge has
 * the prefix of the whole range, so its address tells which slice its containers are in.
 */
function formerSlices({ addresses }: Interfaces, { networks, own }: Leases): readonly Cidr[] {
  const slot = networks?.slots.find(({ nodeId }) => nodeId === own?.nodeId)?.slot;
  return (networks?.list ?? []).flatMap((network) => {
    const { range } = network;
    const bridge = bridgeOf(network);
    const gateway = addresses.find(({ iface, ip }) => iface === bridge && cidrContains(range, ip));
    if (gateway === undefined) return [];
    const used = cidrOf(gateway.ip, sliceLength(range));
    return slot !== undefined && used === sliceOf(range, slot) ? [] : [used];
  });
}
