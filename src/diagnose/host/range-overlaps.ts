/** Finds what a host uses or reaches within the cluster's ranges, where tsflannel's routes hide it. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { type LeaseSnapshot, subnetsOf } from '../../cluster/state/leases/lease.ts';
import { isRemoved } from '../../cluster/state/networks/named-network.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import type { NetworkOnHost } from '../../dataplane/networks/host-networks.ts';
import type { OccupiedRange } from '../../dataplane/networks/placement.ts';
import { type Cidr, cidrContains, cidrCovers, cidrsOverlap } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { LEASE_BRIDGES } from '../../runtime/names.ts';

/** A range that this host routes to containers. */
export interface ClusterRange {
  readonly range: Cidr;
  /** The name of a named network; null for the shared one. */
  readonly name: string | null;
  readonly bridges: readonly string[];
  /** This host's parts of the range. */
  readonly own: readonly Cidr[];
  /** The other hosts' parts that this host can reach. In a named network it reaches none. */
  readonly reachable: readonly Cidr[];
}

export function clusterRanges(
  { config, own, draining = [], peers }: LeaseSnapshot<NetworkConfig>,
  named: readonly NetworkOnHost[],
): readonly ClusterRange[] {
  if (own === null || config.Backend.Type === 'alloc') return [];
  const shared = {
    name: null,
    bridges: LEASE_BRIDGES,
    own: [own, ...draining].flatMap(subnetsOf),
    reachable: peers.flatMap(subnetsOf),
  };
  return [
    ...[config.Network, config.IPv6Network].flatMap((range) => (range ? { ...shared, range } : [])),
    ...named.flatMap(({ network, bridge, slice, state }) =>
      slice === null || state === 'conflict' || isRemoved(network)
        ? []
        : { range: network.range, name: network.name, bridges: [bridge], own: [slice], reachable: [] },
    ),
  ];
}

/** True if the address is in the range, but cannot be that of a container which this host talks to. */
export function isHidden({ range, own, reachable }: ClusterRange, ip: Ip): boolean {
  return cidrContains(range, ip) && ![...own, ...reachable].some((part) => cidrContains(part, ip));
}

export interface AddressUses {
  readonly occupied: readonly OccupiedRange[];
  readonly resolvers: readonly Ip[];
  /** The peers of open connections. */
  readonly peers: readonly Ip[];
}

export function rangeOverlaps(ranges: readonly ClusterRange[], found: AddressUses): readonly Problem[] {
  return ranges.flatMap((cluster) => {
    const { range, name, bridges, own, reachable } = cluster;
    // A foreign route to exactly a peer's subnet is the problem `foreign-route`. A summary route around the shared network,
    // such as 10.0.0.0/8, is common and names nothing inside it; `doctor` lists it as `network-covered`.
    const isForeign = (used: OccupiedRange): boolean =>
      (name === null ? cidrCovers(range, used.range) : cidrsOverlap(range, used.range)) &&
      !bridges.includes(used.iface ?? '') &&
      !own.some((part) => cidrCovers(part, used.range)) &&
      !reachable.includes(used.range);
    const uses = new Set([
      ...found.occupied.filter(isForeign).map(({ use }) => use),
      ...found.resolvers.filter((ip) => isHidden(cluster, ip)).map((ip) => `the DNS server ${ip}`),
      ...found.peers.filter((ip) => isHidden(cluster, ip)).map((ip) => `a connection with ${ip}`),
    ]);
    return uses.size === 0 ? [] : problem('range-in-use', { range, name, uses: [...uses] });
  });
}
