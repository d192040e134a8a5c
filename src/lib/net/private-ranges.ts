/** The address ranges that the internet does not route. */
import { type Cidr, cidrContains, toCidr } from './cidr.ts';
import type { Ip } from './ip.ts';

/**
 * The private and reserved ranges. They include 100.64.0.0/10, which carrier-grade NAT, Tailscale and similar
 * VPNs use.
 */
export const PRIVATE_RANGES: readonly Cidr[] = [
  '10.0.0.0/8',
  '100.64.0.0/10',
  '127.0.0.0/8',
  '169.254.0.0/16',
  '172.16.0.0/12',
  '192.168.0.0/16',
  '198.18.0.0/15',
  '240.0.0.0/4',
  'fc00::/7',
  'fe80::/10',
].map(toCidr);

export function isPrivate(ip: Ip): boolean {
  return PRIVATE_RANGES.some((range) => cidrContains(range, ip));
}

/** True if one private range holds both addresses, so that they may be in one site. */
export function inSamePrivateRange(a: Ip, b: Ip): boolean {
  return PRIVATE_RANGES.some((range) => cidrContains(range, a) && cidrContains(range, b));
}
