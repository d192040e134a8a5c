/**
 * Decides which named networks a host takes part in, and with which slice (its subnet of the network's
 * range). Pure.
 */

import type { NodeId } from '../../cluster/state/members/node-id.ts';
import {
  bridgeOf,
  type NamedNetwork,
  type NetworksView,
  sliceOf,
} from '../../cluster/state/networks/named-network.ts';
import { type Cidr, cidrLength, cidrsOverlap, hostCidr } from '../../lib/net/cidr.ts';
import type { ActualRoute, ActualState } from '../../linux/kernel.ts';

/**
 * The minimum prefix length at which a route counts as occupying its range. Wider routes are default routes, or
 * the /1 routes that VPNs add.
 */
const OCCUPYING_LENGTH_MIN = 8;

/** A range that a host uses for an address or a route. */
export interface OccupiedRange {
  readonly range: Cidr;
  readonly iface: string | null;
  /** The address or route in words, such as `the route to 10.6.0.0/16 on tun0`. */
  readonly use: string;
}

/** What a host has in its kernel. `foreign` lists the routes of other programs. */
export interface HostUses extends Pick<ActualState, 'addresses'> {
  readonly links: readonly { readonly name: string }[];
  readonly foreign: readonly ActualRoute[];
}

/** A named network that this host takes part in. */
export interface PlacedNetwork {
  readonly network: NamedNetwork;
  readonly slice: Cidr;
}

export interface Placement {
  readonly network: NamedNetwork;
  /** This host's slice; null if the host has no slot or the range has too few slices. */
  readonly slice: Cidr | null;
  /** The addresses and routes of this host that overlap the range, in words. */
  readonly conflicts: readonly string[];
  readonly hasBridge: boolean;
}

/** The ranges that this host uses for its addresses and for the routes of other programs. */
export function occupiedRanges({ addresses, foreign }: Omit<HostUses, 'links'>): readonly OccupiedRange[] {
  return [
    ...addresses.map(({ ip, prefixLength, iface }) => ({
      range: hostCidr(ip),
      iface,
      use: `the address ${ip}/${prefixLength} on ${iface}`,
    })),
    ...foreign
      .filter(({ dst }) => cidrLength(dst) >= OCCUPYING_LENGTH_MIN)
      .map(({ dst, iface }) => ({
        range: dst,
        iface,
        use: `the route to ${dst}${iface === null ? '' : ` on ${iface}`}`,
      })),
  ];
}

export function placeNetworks(
  { list, slots }: NetworksView,
  nodeId: NodeId,
  uses: HostUses,
): readonly Placement[] {
  const slot = slots.find((one) => one.nodeId === nodeId)?.slot;
  const occupied = occupiedRanges(uses);
  const links = new Set(uses.links.map(({ name }) => name));
  return list.map((network) => {
    const bridge = bridgeOf(network);
    const overlapping = occupied.filter(
      ({ range, iface }) => iface !== bridge && cidrsOverlap(range, network.range),
    );
    return {
      network,
      slice: slot === undefined ? null : sliceOf(network.range, slot),
      conflicts: overlapping.map(({ use }) => use),
      hasBridge: links.has(bridge),
    };
  });
}

/**
 * Whether this host takes part in a network. Conflicts are ignored once the network's bridge exists, because
 * containers may rely on the network.
 */
export function isPlaced(placement: Placement): placement is Placement & PlacedNetwork {
  const { slice, conflicts, hasBridge } = placement;
  return slice !== null && (conflicts.length === 0 || hasBridge);
}

/** The networks for which the kernel has routes of tsflannel. */
export function routedNetworks(
  list: readonly NamedNetwork[],
  routes: readonly ActualRoute[],
): readonly NamedNetwork[] {
  const unreachable = routes.filter(({ type }) => type === 'unreachable');
  return list.filter(({ range }) => unreachable.some(({ dst }) => cidrsOverlap(dst, range)));
}
