/** Chooses the next hop of the direct path to a peer: its verified local address, or else its public one. Pure. */
import type { Lease, LeaseSide } from '../../cluster/state/leases/lease.ts';
import { type Cidr, cidrBase } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { ActualRoute } from '../../linux/kernel.ts';
import { isOurRoute } from '../../linux/ownership.ts';

/**
 * The local addresses at which peers have proved their keys, by the peer's IPv4 subnet. A peer is listed only if its
 * local address differs from its public address.
 */
export type LocalAddresses = ReadonlyMap<Cidr, Ip>;

export function nextHop({ subnet, publicIp }: LeaseSide, localAddresses?: LocalAddresses): Ip {
  return localAddresses?.get(subnet) ?? publicIp;
}

/**
 * True for a peer behind NAT that has proved no local address, and so gets no direct path in either family. Its announced
 * addresses need not be unique: they may be those of its router, or of another member on our L2.
 */
export function lacksLocalProof({ subnet, attributes }: Lease, localAddresses: LocalAddresses): boolean {
  return attributes.behindNat === true && (subnet === null || !localAddresses.has(subnet));
}

/**
 * The local addresses that our routes in the kernel use as next hops. They count as verified, because an
 * agent adds such a route only after the peer has proved its key there.
 */
export function routedLocalAddresses(
  peers: readonly Lease[],
  routes: readonly ActualRoute[],
): LocalAddresses {
  const hops = new Set(routes.filter(isOurRoute).map(({ dst, via }) => `${cidrBase(dst)} ${via}`));
  return new Map(
    peers.flatMap(({ subnet, attributes: { interfaceIp, publicIp } }) =>
      subnet !== null &&
      interfaceIp !== null &&
      interfaceIp !== publicIp &&
      hops.has(`${cidrBase(subnet)} ${interfaceIp}`)
        ? [[subnet, interfaceIp]]
        : [],
    ),
  );
}
