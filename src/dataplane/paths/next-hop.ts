/** The address of a peer that its direct path leads to. Pure. */
import type { Lease, LeaseSide } from '../../cluster/state/lease.ts';
import { type Cidr, cidrBase } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { ActualRoute } from '../../linux/kernel.ts';
import { isOurRoute } from '../../linux/ownership.ts';

/** The local addresses at which peers have proved their keys, by IPv4 subnet. Only peers with another public address have one. */
export type LocalAddresses = ReadonlyMap<Cidr, Ip>;

export function nextHop({ subnet, publicIp }: LeaseSide, localAddresses?: LocalAddresses): Ip {
  return localAddresses?.get(subnet) ?? publicIp;
}

/** Whether the next hop would be the peer's NAT router. That must get no container traffic, even if it is on our L2. */
export function leadsToRouter(peer: Lease, side: LeaseSide, localAddresses: LocalAddresses): boolean {
  const { behindNat, interfaceIp } = peer.attributes;
  return behindNat === true && side.family === 4 && nextHop(side, localAddresses) !== interfaceIp;
}

/** The local addresses that our routes in the kernel use as next hops. An agent made those routes after a proof. */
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
