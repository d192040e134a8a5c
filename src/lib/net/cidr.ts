/**
 * Networks as canonical text `<base>/<length>`, in which all host bits are zero. Pure. Only this file may cast to
 * `Cidr`.
 */
import type { Brand } from './brand.ts';
import {
  type Family,
  type Ip,
  ipBits,
  ipFamily,
  ipFromBigInt,
  ipOfCidr,
  ipToBigInt,
  ipv4Number,
  maskIp,
  parseIp,
} from './ip.ts';

export type Cidr = Brand<string, 'Cidr'>;

/**
 * Parses a network and clears its host bits, as Go's net.ParseCIDR does: `10.3.7.9/16` is `10.3.0.0/16`. Undefined for
 * anything else.
 */
export function parseCidr(text: string): Cidr | undefined {
  const match = /^([0-9a-fA-F:.]+)\/(0|[1-9]\d{0,2})$/.exec(text);
  const ip = match?.[1] === undefined ? undefined : parseIp(match[1]);
  const length = Number(match?.[2]);
  if (ip === undefined || length > ipBits(ipFamily(ip))) return undefined;
  return cidrOf(ip, length);
}

/** Converts a literal, or text that is known to be valid. Throws if it is not. */
export function toCidr(text: string): Cidr {
  const cidr = parseCidr(text);
  if (cidr === undefined) throw new TypeError(`not a CIDR: ${text}`);
  return cidr;
}

/** The network of `length` bits that contains `ip`. */
export function cidrOf(ip: Ip, length: number): Cidr {
  return `${maskIp(ip, length)}/${length}` as Cidr;
}

export function cidrBase(cidr: Cidr): Ip {
  return ipOfCidr(cidr);
}

/** The prefix length. Allocates nothing, because it runs for every lease and route. */
export function cidrLength(cidr: Cidr): number {
  let length = 0;
  for (let at = cidr.indexOf('/') + 1; at < cidr.length; at++)
    length = length * 10 + cidr.charCodeAt(at) - ZERO;
  return length;
}

const ZERO = 48;

export function cidrFamily(cidr: Cidr): Family {
  return cidr.includes(':') ? 6 : 4;
}

/** The number of addresses in a network. */
export function cidrSize(cidr: Cidr): bigint {
  return 1n << BigInt(ipBits(cidrFamily(cidr)) - cidrLength(cidr));
}

export function cidrLast(cidr: Cidr): Ip {
  return ipFromBigInt(cidrFamily(cidr), ipToBigInt(cidrBase(cidr)) + cidrSize(cidr) - 1n);
}

export function cidrContains(cidr: Cidr, ip: Ip): boolean {
  if (ipFamily(ip) !== cidrFamily(cidr)) return false;
  const length = cidrLength(cidr);
  if (ipFamily(ip) === 6 || length === 0) return cidrOf(ip, length) === cidr;
  return (ipv4Number(ip) ^ ipv4Number(cidrBase(cidr))) >>> (32 - length) === 0;
}

/** Whether `inner` lies within `outer` or is equal to it. */
export function cidrCovers(outer: Cidr, inner: Cidr): boolean {
  return cidrLength(outer) <= cidrLength(inner) && cidrContains(outer, cidrBase(inner));
}

export function cidrsOverlap(a: Cidr, b: Cidr): boolean {
  // A fast path: leases are compared with each other very often, and nearly always have the same prefix length.
  if (cidrLength(a) === cidrLength(b)) return a === b;
  return cidrCovers(a, b) || cidrCovers(b, a);
}

/** The network of a single address, with the prefix length 32 or 128. */
export function hostCidr(ip: Ip): Cidr {
  return cidrOf(ip, ipBits(ipFamily(ip)));
}

/** The netmask for a prefix length, such as 255.255.255.0 for 24. */
export function netmask(family: Family, length: number): Ip {
  return maskIp(ipFromBigInt(family, (1n << BigInt(ipBits(family))) - 1n), length);
}
