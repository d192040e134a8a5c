/**
 * The packet of a traffic control program: its context, its headers, and how to read and write them. Pure.
 *
 * Without CAP_PERFMON, Linux 6.1 does not let a program compare pointers, so a program works on a copy of the headers.
 */
import { aside, type Code, exit, label, type Register, set } from '../../linux/syscalls/ebpf-assembler.ts';
import { SKB, TC_VERDICT } from '../../linux/syscalls/tc-context.ts';
import { type Condition, isZero } from './conditions.ts';
import { array, be16, be32, ipv4, mac, type Place, struct, u8, u16, u32, viewAs } from './struct.ts';
import { assign, calculate, evaluate, pointerTo, resultOf, type Value } from './values.ts';

/** `outbound` is from a container of this host to another host. */
export type Direction = 'outbound' | 'inbound';

/** The programs' clock counts nanoseconds. */
export const NS_PER_MS = 1_000_000;

/** The register that holds the packet's context after `begin`. */
export const CONTEXT: Register = 'r6';
export const begin: Code = set(CONTEXT, 'r1');

/** The fields of the context. */
export const skb = Object.fromEntries(
  Object.entries(SKB).map(([name, offset]) => [name, u32.at(CONTEXT, offset)]),
) as Readonly<Record<keyof typeof SKB, Place>>;

export const ETHERNET = struct({ destination: mac, source: mac, etherType: be16 });

export const IPV4 = struct({
  versionAndWords: u8,
  tos: u8,
  length: be16,
  id: be16,
  fragment: be16,
  ttl: u8,
  protocol: u8,
  // A checksum is computed alike in either byte order.
  checksum: u16,
  source: ipv4,
  destination: ipv4,
});
/** The value of `versionAndWords` in a header without options. */
export const IPV4_WITHOUT_OPTIONS = 0x45;
/** The bits of the field `fragment`. */
export const FRAGMENT = { hasMore: 0x2000, offset: 0x1fff } as const;

export const TCP = struct({
  sourcePort: be16,
  destinationPort: be16,
  sequence: be32,
  acknowledged: be32,
  /** The high four bits are the header's length in words. */
  dataOffset: u8,
  flags: u8,
  window: be16,
  checksum: u16,
  urgent: be16,
});
export const TCP_FLAG = { fin: 0x01, syn: 0x02, rst: 0x04, psh: 0x08, ack: 0x10, urg: 0x20 } as const;

export const UDP = struct({ sourcePort: be16, destinationPort: be16, length: be16, checksum: u16 });

/** Ends the program with a verdict. */
export function finish(verdict: Value): Code {
  return [evaluate('r0', verdict), exit];
}

/** Ends the program, and leaves the packet to the kernel's ordinary path. */
export const pass: Code = finish(TC_VERDICT.none);

/** Continues only if a condition holds. Otherwise it runs `beforePassing`, and passes the packet. */
export function ensure(condition: Condition, beforePassing: Code = []): Code {
  const failed = Symbol('failed');
  return [condition(false, failed), aside([label(failed), beforePassing, pass])];
}

/** Fills a place with the packet's bytes from `offset` on. Fails if the packet is too short. */
export function reads(place: Place, offset: Value): Condition {
  return isZero(resultOf('skb_load_bytes', CONTEXT, offset, pointerTo(place), place.bytes));
}

/** Writes a place into the packet. Fails if the kernel lacks the memory for a copy of a shared packet. */
export function writes(place: Place, offset: number): Condition {
  return isZero(resultOf('skb_store_bytes', CONTEXT, offset, pointerTo(place), place.bytes, 0));
}

type Ipv4Header = ReturnType<typeof IPV4.at>;

/** The sum of a header's words in one's complement arithmetic, from 1 to 0xffff. It is 0xffff if the checksum is right. */
export function sumOf(header: Ipv4Header): Value {
  const words = viewAs(array(u32, IPV4.bytes / u32.bytes), header).items;
  return calculate(0xfffe, ...words.map((word) => ['+=', word] as const), ['%=', 0xffff], ['+=', 1]);
}

/** Computes the checksum in the copy of a header. */
export function setChecksum(header: Ipv4Header): Code {
  return [assign(header.checksum, 0), assign(header.checksum, calculate(sumOf(header), ['^=', 0xffff]))];
}
