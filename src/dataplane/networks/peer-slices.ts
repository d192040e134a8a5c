/**
 * The slices (per-host subnets) of named networks that peers hold. A slice is reached by the same path as its
 * holder's IPv4 subnet. Pure.
 */
import { type LeaseSide, type LeaseSnapshot, leaseSide } from '../../cluster/state/leases/lease.ts';
import { sliceOf } from '../../cluster/state/networks/named-network.ts';
import type { Cidr } from '../../lib/net/cidr.ts';

/** A peer and its slot, the number of its slice in each named network that is large enough. */
export interface Holder {
  readonly side: LeaseSide;
  readonly slot: number;
}

/** The peers that have a slot. A peer with two leases is listed once. */
export function holdersOf({ peers, networks }: LeaseSnapshot<unknown>): readonly Holder[] {
  if (networks === undefined) return [];
  const leases = new Map(peers.map((lease) => [lease.nodeId, lease]));
  return networks.slots.flatMap(({ nodeId, slot }) => {
    const lease = leases.get(nodeId);
    const side = lease && leaseSide(lease, 4);
    return side ? { side, slot } : [];
  });
}

/** The peers' slices of these ranges, by the IPv4 subnet of their holder. */
export function peerSlices(
  leases: LeaseSnapshot<unknown>,
  ranges: readonly Cidr[],
): ReadonlyMap<Cidr, readonly Cidr[]> {
  return new Map(
    holdersOf(leases).map(({ side, slot }) => [
      side.subnet,
      ranges.flatMap((range) => sliceOf(range, slot) ?? []),
    ]),
  );
}
