/** The one form of other programs' firewall rules, into which iptables-rule.ts and nft-rule.ts parse their dialects. Pure. */
import { type Ip, parseIp } from '../../../../lib/net/ip.ts';

/** What a condition tests. Values have nft's spelling, as in these examples. */
export type Field =
  | 'family' // ipv4
  | 'protocol' // tcp, ipv6-icmp, 17
  | 'in' // eth0, br-*
  | 'out'
  | 'src' // 10.0.0.1, 10.0.0.0/8, 10.0.0.1-10.0.0.9
  | 'dst'
  | 'originalDst'
  | 'srcType' // local, broadcast
  | 'dstType'
  | 'sourcePort' // 80, 8000-8080
  | 'port'
  | 'icmpType' // echo-request
  | 'state' // new, dnat
  | 'mark' // 0x1, or with a mask 0x1/0xff
  | 'connectionMark'
  | 'sender' // anything else that selects senders, such as a MAC or a bridge port
  | 'unknown';

/** Holds if the field has any of the values, or, if negated, none. */
export interface Condition {
  readonly field: Field;
  /** The values; null if the rule does not list them, as with a named set. */
  readonly values: readonly string[] | null;
  readonly isNegated: boolean;
}

export type Action =
  /** `unknown`: something outside the listing decides, such as a named map or a program behind a queue. */
  | { readonly kind: 'accept' | 'drop' | 'return' | 'continue' | 'unknown' }
  | { readonly kind: 'jump' | 'goto'; readonly chain: string }
  /** Source NAT. A masquerade takes the address of the outgoing interface. */
  | { readonly kind: 'snat'; readonly isMasquerade: boolean }
  /** Destination NAT. `ip` is null unless the rule names a single address. `port` is null if the port stays. */
  | { readonly kind: 'dnat'; readonly ip: Ip | null; readonly port: number | null };

export interface ForeignRule {
  readonly conditions: readonly Condition[];
  readonly action: Action;
  /** The rule as its tool prints it. */
  readonly text: string;
}

export const UNKNOWN: Condition = { field: 'unknown', values: null, isNegated: false };

/** Targets after which the packet continues to the next rule. */
const EXTENSIONS =
  /^(LOG|NFLOG|ULOG|MARK|CONNMARK|TCPMSS|TRACE|CT|NOTRACK|TTL|HL|DSCP|TOS|CLASSIFY|SET|AUDIT|SECMARK|CONNSECMARK|CHECKSUM|TEE|RATEEST|LED)$/;

/** The action of one of iptables' targets, which nft lists too. */
export function targetAction(target: string, destination = ''): Action {
  if (target === 'ACCEPT') return { kind: 'accept' };
  if (target === 'RETURN') return { kind: 'return' };
  if (target === 'DROP' || target === 'REJECT') return { kind: 'drop' };
  if (target === 'DNAT' || target === 'REDIRECT') return dnatTo(destination);
  if (target === 'MASQUERADE' || target === 'SNAT') return { kind: 'snat', isMasquerade: target !== 'SNAT' };
  return EXTENSIONS.test(target) ? { kind: 'continue' } : { kind: 'jump', chain: target };
}

/** Parses the target of destination NAT, such as `10.0.0.2` or `[fd00::2]:80`. */
export function dnatTo(target: string): Action {
  const [, address = target, port] = /^([\d.]+|\[.*\]):(\d+)/.exec(target) ?? [];
  const ip = parseIp(address.replace(/[[\]]/g, '')) ?? null;
  return { kind: 'dnat', ip, port: port === undefined ? null : Number(port) };
}

/** Whether a condition's value matches the interface; null if the interface is unknown. */
export function namesInterface(value: string, iface: string | null): boolean | null {
  if (iface === null) return null;
  return value.endsWith('*') ? iface.startsWith(value.slice(0, -1)) : value === iface;
}
