/** Tells from their addresses whether the packets between two hosts may cross the internet. Pure. */
import { type Cidr, cidrContains, cidrOf } from './cidr.ts';
import { type Ip, ipFamily } from './ip.ts';
import { isPrivate } from './private-ranges.ts';

/** The usual prefix length of an IPv6 link. */
export const LINK_PREFIX_LENGTH = 64;

/** The addresses between which a host's container traffic travels; null in a family that carries none. */
export interface PathEnd {
  readonly publicIp: Ip | null;
  readonly publicIpv6: Ip | null;
  /** The IPv6 prefixes of the host's link. Without them, the link is taken to be the /64 of `publicIpv6`. */
  readonly prefixes?: readonly Cidr[];
}

/** A host of which only one address is known. */
export function endAt(ip: Ip): PathEnd {
  return ipFamily(ip) === 4 ? { publicIp: ip, publicIpv6: null } : { publicIp: null, publicIpv6: ip };
}

export function isPublic(ip: Ip | null): boolean {
  return ip !== null && !isPrivate(ip);
}

/**
 * The public address that traffic between two hosts uses, preferably that of `from`; null if there is none. A public IPv4
 * address counts even within one link, because a provider's customers share links. Global IPv6 addresses are normal on
 * a private LAN, so they count only between different links.
 */
export function publicAddressBetween(from: PathEnd, to: PathEnd): Ip | null {
  const ipv6 = areOnDifferentLinks(from, to) ? [from.publicIpv6, to.publicIpv6] : [];
  return [from.publicIp, to.publicIp, ...ipv6].find(isPublic) ?? null;
}

function areOnDifferentLinks(
  { publicIpv6: own, prefixes }: PathEnd,
  { publicIpv6: other }: PathEnd,
): boolean {
  if (own === null || other === null) return false;
  return !(prefixes ?? [cidrOf(own, LINK_PREFIX_LENGTH)]).some((prefix) => cidrContains(prefix, other));
}
