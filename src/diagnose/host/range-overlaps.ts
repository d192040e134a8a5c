/**
 * Finds networks, DNS servers and connections of this host that lie within the cluster's address ranges, where
 * tsflannel's routes make them unreachable. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { type LeaseSnapshot, subnetsOf } from '../../cluster/state/leases/lease.ts';
import { hasHostAccess, isRemoved, sliceOf } from '../../cluster/state/networks/named-network.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import type { NetworkOnHost } from '../../dataplane/networks/host-networks.ts';
import { holdersOf } from '../../dataplane/networks/peer-slices.ts';
import type { OccupiedRange } from '../../dataplane/networks/placement.ts';
import { type Cidr, cidrContains, cidrCovers, cidrsOverlap } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { DOCKER_BRIDGES } from '../../runtime/names.ts';

/** A range that this host routes to containers. */
export interface ClusterRange {
  readonly range: Cidr;
  /** The name of a named network; null for the shared one. */
  readonly name: string | null;
  readonly bridges: readonly string[];
  /** This host's parts of the range. */
  readonly own: readonly Cidr[];
  /** The other hosts' parts that this host can reach. In a named network, that takes `--host-access`. */
  readonly reachable: readonly Cidr[];
  /** The parts that this host may have reached before it lost `--host-access`. Idle sockets to them may still exist. */
  readonly formerlyReachable: readonly Cidr[];
}

export function clusterRanges(
  snapshot: LeaseSnapshot<NetworkConfig>,
  named: readonly NetworkOnHost[],
): readonly ClusterRange[] {
  const { config, own, draining = [], peers } = snapshot;
  if (own === null || config.Backend.Type === 'alloc') return [];
  if (snapshot.keepsFlannelRules && config.Encryption === undefined) return [];
  const shared = {
    name: null,
    bridges: DOCKER_BRIDGES,
    own: [own, ...draining].flatMap(subnetsOf),
    reachable: peers.flatMap(subnetsOf),
    formerlyReachable: [],
  };
  const holders = holdersOf(snapshot);
  const namedRanges = named.flatMap(({ network, bridge, slice, state }): readonly ClusterRange[] => {
    if (slice === null || state === 'conflict' || isRemoved(network)) return [];
    const { range, name } = network;
    const wasEverOpen = network.hostAccess !== undefined;
    const slices = wasEverOpen ? holders.flatMap(({ slot }) => sliceOf(range, slot) ?? []) : [];
    const hasAccess = hasHostAccess(network, own.nodeId);
    return [
      {
        range,
        name,
        bridges: [bridge],
        own: [slice],
        reachable: hasAccess ? slices : [],
        formerlyReachable: hasAccess ? [] : slices,
      },
    ];
  });
  return [
    ...[config.Network, config.IPv6Network].flatMap((range) => (range ? { ...shared, range } : [])),
    ...namedRanges,
  ];
}

/** True if the peer of a connection is in the range, but cannot be a container. */
export function isHidden(cluster: ClusterRange, peer: Ip): boolean {
  return isUnreachable(cluster, peer) && !cluster.formerlyReachable.some((part) => cidrContains(part, peer));
}

/** True if the address is in the range, but in no part that this host reaches. */
function isUnreachable({ range, own, reachable }: ClusterRange, ip: Ip): boolean {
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
    // Two kinds of route are reported elsewhere. A foreign route to exactly a peer's subnet is the problem
    // `foreign-route`. A summary route around the shared network, such as 10.0.0.0/8, is common and does not show
    // that any address inside it is in use; `doctor` lists it as `network-covered`.
    const isForeign = (used: OccupiedRange): boolean =>
      (name === null ? cidrCovers(range, used.range) : cidrsOverlap(range, used.range)) &&
      !bridges.includes(used.iface ?? '') &&
      !own.some((part) => cidrCovers(part, used.range)) &&
      !(name === null && reachable.includes(used.range));
    const uses = new Set([
      ...found.occupied.filter(isForeign).map(({ use }) => use),
      ...found.resolvers.filter((ip) => isUnreachable(cluster, ip)).map((ip) => `the DNS server ${ip}`),
      ...found.peers.filter((ip) => isHidden(cluster, ip)).map((ip) => `a connection with ${ip}`),
    ]);
    return uses.size === 0 ? [] : problem('range-in-use', { range, name, uses: [...uses] });
  });
}
