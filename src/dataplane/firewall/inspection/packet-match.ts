/** Tests a packet against the conditions of a foreign rule. Pure. */
import { cidrBase, cidrContains, cidrLast, parseCidr } from '../../../lib/net/cidr.ts';
import { compareIp, type Ip, ipFamily, parseIp } from '../../../lib/net/ip.ts';
import { type Condition, type Field, namesInterface } from '../rules/foreign/foreign-rule.ts';

export interface Packet {
  readonly src: Ip;
  readonly dst: Ip;
  /** Makes the packet stand for all sources from `src` to this address. A rule for only some of them may match or not. */
  readonly srcLast?: Ip;
  /** Makes the packet stand for all destinations from `dst` to this address, like `srcLast`. */
  readonly dstLast?: Ip;
  readonly in: string | null;
  readonly out: string | null;
  readonly protocol: 'icmp' | 'icmpv6' | 'udp' | 'tcp';
  /** The destination port; null for ICMP, or if it is arbitrary. */
  readonly port: number | null;
  /** The source port; left out if it is arbitrary. */
  readonly sourcePort?: number;
  readonly state: 'new' | 'established' | 'untracked';
  /** The destination before NAT; left out if the packet was not translated. */
  readonly originalDst?: Ip;
  /** Whether the packet's connection already has source NAT. */
  readonly isMasqueraded?: boolean;
  /** The bits that are known to be set in the packet's mark. */
  readonly mark?: number;
  /** The bits that are known not to be set. */
  readonly unsetMark?: number;
}

export interface RoutedPacket extends Packet {
  readonly isForHost: boolean;
}

/** Whether something matches; null if that cannot be told. */
type Match = boolean | null;

/** The spellings of each protocol. The tools print a number on a host without /etc/protocols. */
const PROTOCOL_NAMES: Readonly<Record<Packet['protocol'], readonly string[]>> = {
  icmp: ['icmp', '1'],
  tcp: ['tcp', '6'],
  udp: ['udp', '17'],
  icmpv6: ['icmpv6', 'ipv6-icmp', '58'],
};

/** For each field, the test of whether a packet matches a given value. A field without a test may or may not match. */
const TESTS: Readonly<Partial<Record<Field, (value: string, packet: RoutedPacket) => Match>>> = {
  family: (value, { dst }) => value === `ipv${ipFamily(dst)}`,
  protocol: (value, { protocol }) => namesProtocol(value, protocol),
  in: (value, packet) => namesInterface(value, packet.in),
  out: (value, packet) => namesInterface(value, packet.out),
  src: (value, { src, srcLast }) => includesRange(value, src, srcLast),
  dst: (value, { dst, dstLast }) => includesRange(value, dst, dstLast),
  originalDst: (value, { src, srcLast, dst, dstLast, originalDst = dst, state }) =>
    state === 'new' ? includesRange(value, originalDst, dstLast) : includesRange(value, src, srcLast),
  dstType: hasDestinationType,
  sourcePort: (value, { sourcePort = null }) => includesPort(value, sourcePort),
  port: (value, { port }) => includesPort(value, port),
  icmpType: (value, { state }) =>
    value === 'any' || value === (state === 'new' ? 'echo-request' : 'echo-reply'),
  state: hasState,
  mark: hasMark,
};

export function matchPacket(conditions: readonly Condition[], packet: RoutedPacket): 'yes' | 'no' | 'maybe' {
  let isCertain = true;
  for (const { field, values, isNegated } of conditions) {
    const matches = values?.map((value) => TESTS[field]?.(value, packet) ?? null) ?? [null];
    const hasValue = matches.includes(true);
    if (!hasValue && matches.includes(null)) isCertain = false;
    else if (hasValue === isNegated) return 'no';
  }
  return isCertain ? 'yes' : 'maybe';
}

export function namesProtocol(value: string, protocol: Packet['protocol']): boolean {
  return PROTOCOL_NAMES[protocol].includes(value);
}

/** Whether an address, a prefix or a range includes any of `addresses`. */
export function includesAddress(value: string, addresses: readonly Ip[]): Match {
  const prefix = parseCidr(value);
  if (prefix !== undefined) return addresses.some((ip) => cidrContains(prefix, ip));
  const [first, last = first] = value.split('-').map(parseIp);
  if (first === undefined || last === undefined) return null;
  return addresses.some((ip) => compareIp(first, ip) <= 0 && compareIp(ip, last) <= 0);
}

/** Whether an address, a prefix or a range includes all addresses from `first` to `last`; null if it includes only some. */
function includesRange(value: string, first: Ip, last: Ip | undefined): Match {
  if (last === undefined) return includesAddress(value, [first]);
  const prefix = parseCidr(value);
  const [low, high = low] =
    prefix === undefined ? value.split('-').map(parseIp) : [cidrBase(prefix), cidrLast(prefix)];
  if (low === undefined || high === undefined) return null;
  if (compareIp(high, first) < 0 || compareIp(last, low) < 0) return false;
  return compareIp(low, first) <= 0 && compareIp(last, high) <= 0 ? true : null;
}

/** Parses a port or a range of ports; null for anything else, such as the name of a service. */
export function parsePorts(value: string): { readonly first: number; readonly last: number } | null {
  const [, first, last = first] = /^(\d+)(?:-(\d+))?$/.exec(value) ?? [];
  return first === undefined ? null : { first: Number(first), last: Number(last) };
}

function includesPort(value: string, port: number | null): Match {
  const range = parsePorts(value);
  return range === null || port === null ? null : range.first <= port && port <= range.last;
}

function hasDestinationType(value: string, { isForHost }: RoutedPacket): Match {
  if (value === 'local') return isForHost;
  return value === 'broadcast' || value === 'multicast' ? false : null;
}

function hasState(value: string, { state, originalDst, isMasqueraded }: Packet): Match {
  if (value === 'dnat') return originalDst !== undefined;
  if (value === 'snat') return isMasqueraded === true;
  return /^(new|established|related|invalid|untracked)$/.test(value) ? value === state : null;
}

/**
 * Whether the packet's mark matches `value`, written as `bits/mask`. False if `value` needs a bit that is known not
 * to be set, true if it tests exactly the bits that are known to be set, and null otherwise.
 */
function hasMark(value: string, { mark, unsetMark = 0 }: Packet): Match {
  const [bits = 0, mask] = value.split('/').map(Number);
  if ((bits & unsetMark) !== 0) return false;
  return bits === mark && mask === mark ? true : null;
}
