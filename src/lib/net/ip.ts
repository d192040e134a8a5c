/**
 * IPv4 and IPv6 addresses as canonical text (RFC 5952 for IPv6), so that `===` compares them, a Map takes them as keys,
 * and JSON needs no conversion. Arithmetic uses bigint. Pure. Only this file may cast to `Ip`.
 */
import { isIPv4, isIPv6 } from 'node:net';
import type { Brand } from './brand.ts';

export type Ip = Brand<string, 'Ip'>;
export type Family = 4 | 6;
export const FAMILIES: readonly Family[] = [4, 6];

/** Parses one IP address. Undefined for anything else, including an address with a zone, a port or leading zeros. */
export function parseIp(text: string): Ip | undefined {
  if (isIPv4(text)) return text as Ip;
  if (!isIPv6(text) || text.includes('%')) return undefined;
  return ipFromBigInt(6, parseIpv6(text));
}

/** Converts a literal, or text that is known to be valid. Throws if it is not. */
export function toIp(text: string): Ip {
  const ip = parseIp(text);
  if (ip === undefined) throw new TypeError(`not an IP address: ${text}`);
  return ip;
}

export function ipFamily(ip: Ip): Family {
  return ip.includes(':') ? 6 : 4;
}

export function isLoopback(ip: Ip): boolean {
  return ip.startsWith('127.') || ip === '::1';
}

export function ipBits(family: Family): 32 | 128 {
  return family === 4 ? 32 : 128;
}

export function ipToBigInt(ip: Ip): bigint {
  return ipFamily(ip) === 4 ? BigInt(ipv4Number(ip)) : parseIpv6(ip);
}

/** Converts a number to an address. Throws a RangeError if the value does not fit the family. */
export function ipFromBigInt(family: Family, value: bigint): Ip {
  if (value < 0n || value >> BigInt(ipBits(family)) !== 0n)
    throw new RangeError(`address out of range: ${value}`);
  return (family === 4 ? formatIpv4(Number(value)) : formatIpv6(value)) as Ip;
}

/** The address with all bits after the first `length` cleared. */
export function maskIp(ip: Ip, length: number): Ip {
  const family = ipFamily(ip);
  if (length === ipBits(family)) return ip;
  // Length 0 is a special case, because JavaScript treats a shift by 32 as a shift by 0.
  if (family === 4) return formatIpv4(length === 0 ? 0 : ipv4Number(ip) & (-1 << (32 - length))) as Ip;
  const hostBits = BigInt(128 - length);
  return ipFromBigInt(6, (ipToBigInt(ip) >> hostBits) << hostBits);
}

/** The address as 4 or 16 bytes in network byte order. */
export function ipToBytes(ip: Ip): Uint8Array {
  if (ipFamily(ip) === 4) {
    const v4 = ipv4Number(ip);
    return Uint8Array.of(v4 >>> 24, v4 >>> 16, v4 >>> 8, v4);
  }
  const bytes = new Uint8Array(16);
  let value = ipToBigInt(ip);
  for (let i = bytes.length - 1; i >= 0; i--) {
    bytes[i] = Number(value & 0xffn);
    value >>= 8n;
  }
  return bytes;
}

/** Writes the bytes of an address into a packet. */
export function writeIp(ip: Ip, target: Buffer, at: number): void {
  if (ipFamily(ip) === 4) target.writeUInt32BE(ipv4Number(ip), at);
  else target.set(ipToBytes(ip), at);
}

/** The base address of a network. `text` must be a `Cidr`. */
export function ipOfCidr(text: string): Ip {
  return text.slice(0, text.indexOf('/')) as Ip;
}

/** The address in the bytes from `start` to `end`. Throws a RangeError unless that range has 4 or 16 bytes. */
export function ipFromBytes(bytes: Uint8Array, start = 0, end: number = bytes.length): Ip {
  if (end - start === 4)
    return `${bytes[start]}.${bytes[start + 1]}.${bytes[start + 2]}.${bytes[start + 3]}` as Ip;
  if (end - start !== 16) throw new RangeError(`not an address: ${end - start} bytes`);
  let value = 0n;
  for (let at = start; at < end; at++) value = (value << 8n) | BigInt(bytes[at] ?? 0);
  return ipFromBigInt(6, value);
}

export function ipAdd(ip: Ip, offset: number | bigint): Ip {
  return ipFromBigInt(ipFamily(ip), ipToBigInt(ip) + BigInt(offset));
}

/** Orders IPv4 before IPv6, and addresses of one family by value. */
export function compareIp(a: Ip, b: Ip): number {
  const byFamily = ipFamily(a) - ipFamily(b);
  if (byFamily !== 0) return byFamily;
  if (ipFamily(a) === 4) return Math.sign(ipv4Number(a) - ipv4Number(b));
  const difference = ipToBigInt(a) - ipToBigInt(b);
  return difference < 0n ? -1 : difference > 0n ? 1 : 0;
}

/** The items in the order of `compareIp`. Parses each address once, where `compareIp` would parse it for every comparison. */
export function sortedByIp<T>(items: Iterable<T>, ipOf: (item: T) => Ip): readonly T[] {
  const ranked = [...items].map((item) => ({ item, rank: rankOf(ipOf(item)) }));
  ranked.sort((a, b) => (a.rank < b.rank ? -1 : Number(a.rank > b.rank)));
  return ranked.map(({ item }) => item);
}

/** The addresses of one family in ascending order, each once. */
export function sortedIps(ips: Iterable<Ip>, family: Family): readonly Ip[] {
  const ofFamily = [...new Set(ips)].filter((ip) => ipFamily(ip) === family);
  return sortedByIp(ofFamily, (ip) => ip);
}

function rankOf(ip: Ip): number | bigint {
  return ipFamily(ip) === 4 ? ipv4Number(ip) : 2n ** 32n + parseIpv6(ip);
}

/** A valid IPv4 address as an unsigned 32-bit number. Allocates nothing, because it runs for every route. */
export function ipv4Number(text: string): number {
  let value = 0;
  let part = 0;
  for (let i = 0; i < text.length; i++) {
    const code = text.charCodeAt(i);
    if (code === DOT) {
      value = value * 256 + part;
      part = 0;
    } else part = part * 10 + code - ZERO;
  }
  return value * 256 + part;
}

const DOT = 46;
const ZERO = 48;

function formatIpv4(value: number): string {
  return `${value >>> 24}.${(value >>> 16) & 0xff}.${(value >>> 8) & 0xff}.${value & 0xff}`;
}

/** A valid IPv6 address as a number. */
function parseIpv6(text: string): bigint {
  const [head = '', tail] = text.split('::');
  const left = groups(head);
  const right = tail === undefined ? [] : groups(tail);
  const zeros = new Array<number>(8 - left.length - right.length).fill(0);
  return [...left, ...zeros, ...right].reduce((value, group) => (value << 16n) | BigInt(group), 0n);
}

function groups(part: string): number[] {
  if (part === '') return [];
  return part.split(':').flatMap((group) => {
    if (!group.includes('.')) return [Number.parseInt(group, 16)];
    const v4 = ipv4Number(group);
    return [v4 >>> 16, v4 & 0xffff];
  });
}

function formatIpv6(value: bigint): string {
  const parts = Array.from({ length: 8 }, (_, i) => Number((value >> BigInt(112 - 16 * i)) & 0xffffn));
  const run = longestZeroRun(parts);
  const hex = parts.map((part) => part.toString(16));
  if (run.length < 2) return hex.join(':');
  return `${hex.slice(0, run.start).join(':')}::${hex.slice(run.start + run.length).join(':')}`;
}

/** The longest run of zeros; of equally long runs the first, as RFC 5952 section 4.2.3 requires. */
function longestZeroRun(parts: readonly number[]): { start: number; length: number } {
  let best = { start: 0, length: 0 };
  for (let start = 0; start < parts.length; start++) {
    let length = 0;
    while (parts[start + length] === 0) length++;
    if (length > best.length) best = { start, length };
  }
  return best;
}
