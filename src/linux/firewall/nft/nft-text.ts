/**
 * Writes nftables tables and parts of rules as text. It uses the spelling in which nft lists a table, so that a restarted
 * agent recognises a table that is right and leaves it alone. Pure.
 */

import { type Cidr, cidrBase, cidrLength, cidrSize } from '../../../lib/net/cidr.ts';
import { type Ip, sortedByIp } from '../../../lib/net/ip.ts';
import type { Stage } from '../hooks.ts';
import { nftName } from '../interface-names.ts';
import type { NamedSet, ObjectName, Table } from './nft-description.ts';

/** nft's words for an address family and for the type of its addresses. */
export const FAMILY_WORDS = {
  4: { ip: 'ip', type: 'ipv4_addr' },
  6: { ip: 'ip6', type: 'ipv6_addr' },
} as const;

/**
 * The match for TCP to put before `tcp flags` and the like, in an IPv4 rule that most packets traverse. The kernel
 * evaluates this match inline, whereas the protocol match that nft would add implicitly costs a function call. nft
 * omits this match when it lists the rule.
 */
export const IPV4_TCP = 'ip protocol tcp';

/** A set, and the rule that looks a packet up in it: one lookup, however many peers there are. */
export interface SetLookup {
  readonly set: NamedSet;
  readonly rule: string;
}

export interface RuleWithSets {
  readonly rule: string;
  readonly sets: readonly NamedSet[];
}

/** Deletes a table whether it exists or not: it is added first, which is no error where it exists. */
export function dropTable(family: string, name: string): string {
  return `table ${family} ${name}\ndelete table ${family} ${name}\n`;
}

/**
 * The commands to append to a script so that nft reads no existing table (see scoped-writes.ts). They create and list
 * the empty table `name`, which the kernel removes when nft exits.
 */
export function emptyScope(name: string): string {
  return `table ip ${name} { flags owner; }; list table ip ${name}`;
}

/**
 * The command that lists a table, such as `ip filter`, or one of its chains, for `nft --terse`. nft 1.0.6 would still
 * fetch the elements of its sets, unless it also lists a ruleset. So the command first lists the ruleset of another,
 * usually empty family.
 */
export function terseListing(table: string, chain?: string): string {
  const object = chain === undefined ? `table ${table}` : `chain ${table} ${chain}`;
  return `list ruleset ${table.startsWith('arp ') ? 'netdev' : 'arp'}; list ${object}`;
}

/** One interface name, or a set of them. */
export function anyOf(names: readonly string[]): string {
  const quoted = [...new Set(names)].sort().map(nftName);
  return quoted.length === 1 ? quoted.join('') : `{ ${quoted.join(', ')} }`;
}

/** The DSCP within a type of service, as nft prints one that has no name. */
export function dscpOf(tos: number): string {
  return `0x${(tos >> 2).toString(16).padStart(2, '0')}`;
}

/**
 * The prefix lengths of these subnets, ascending. Each length gets a set of its own, because a lookup in a set of ranges
 * costs a packet much more. There is only one length, unless the network was reconfigured.
 */
export function prefixLengths(subnets: readonly Cidr[]): readonly number[] {
  return [...new Set(subnets.map(cidrLength))].sort((a, b) => a - b);
}

/** Subnets in ascending order, each once. */
export function sortedCidrs(cidrs: readonly Cidr[]): readonly Cidr[] {
  return sortedByIp(new Set(cidrs), cidrBase);
}

/**
 * Sets with up to this many elements get no spare capacity. Recreating such a set takes about a millisecond.
 */
const SMALL_SET_MAX = 16;

/** A set with a fixed size, which makes lookups faster. nft lists an empty set without size and elements. */
export function hashSet(name: ObjectName, type: string, elements: readonly string[]): NamedSet {
  const size = elements.length === 0 ? [] : [`size ${setSize(elements.length)}`];
  return { name, declaration: [`type ${type}`, ...size], elements };
}

/**
 * The size of a set with this many elements. A large set has room for more, so that most hosts that join are added without
 * recreating the set (nft-changes.ts).
 */
function setSize(elements: number): number {
  return elements <= SMALL_SET_MAX ? elements : 2 ** Math.ceil(Math.log2(elements));
}

/** A set without a size, whose elements can change without the set being recreated. */
export function growingSet(name: ObjectName, type: string, elements: readonly string[]): NamedSet {
  return { name, declaration: [`type ${type}`], elements };
}

/** A map with elements such as `10.6.0.7 : goto CHAIN`. */
export function verdictMap(name: ObjectName, keyType: string, elements: readonly string[]): NamedSet {
  return growingSet(name, `${keyType} : verdict`, elements);
}

/** A set that packets fill, and whose elements expire. `more` are further lines of its declaration. */
export function expiringSet(name: ObjectName, type: string, size: number, ...more: string[]): NamedSet {
  return {
    name,
    declaration: [`type ${type}`, `size ${size}`, 'flags dynamic,timeout', ...more],
    elements: [],
  };
}

/** A set of at least one subnet. nft lists a single address without its prefix length. */
export function intervalSet(name: ObjectName, type: string, subnets: readonly Cidr[]): NamedSet {
  const elements = sortedCidrs(subnets).map((subnet) =>
    cidrSize(subnet) === 1n ? cidrBase(subnet) : subnet,
  );
  return { name, declaration: [`type ${type}`, 'flags interval'], elements };
}

export function setKeyword({ declaration }: NamedSet): 'set' | 'map' {
  return declaration.some((line) => line.includes(' : ')) ? 'map' : 'set';
}

/**
 * The statement that sends a connection to one of `addresses` by a hash of `key`, and the map that it needs. The map has a
 * name, because an anonymous one cannot be made `portable`.
 */
export function hashedDnat(name: ObjectName, key: string, addresses: readonly Ip[]): RuleWithSets {
  if (addresses.length === 1) return { sets: [], rule: `dnat to ${addresses[0]}` };
  const elements = addresses.flatMap((ip, index) => inBothByteOrders(index).map((hash) => `${hash} : ${ip}`));
  return {
    sets: [growingSet(name, 'integer : ipv4_addr', elements)],
    rule: `dnat to jhash ${key} mod ${addresses.length} seed 0x1 map @${name}`,
  };
}

/**
 * A map key in both byte orders. nft 1.1.7 reverses the bytes of a named map's integer keys. With both orders, every
 * version writes the same map. No packet matches the spare key: it is at least 65,536, which is more than a map has
 * addresses.
 */
function inBothByteOrders(index: number): readonly number[] {
  if (index === 0) return [0];
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32LE(index);
  return [index, bytes.readUInt32BE()];
}

/** An expression of each type, for `typeof`. */
const EXPRESSIONS: Readonly<Record<string, string>> = {
  ether_addr: 'ether saddr',
  iface_index: 'iif',
  ifname: 'iifname',
  inet_service: 'udp dport',
  integer: 'numgen inc mod 2',
  ipv4_addr: 'ip saddr',
  ipv6_addr: 'ip6 saddr',
  mark: 'meta mark',
  verdict: 'verdict',
};

/**
 * Rewrites `type` in a set's declaration as `typeof`. From 1.1.2 on, nft records `type` in a form that crashes every older nft
 * on the host, such as kube-proxy's. Only a set of concatenations is safe as it is.
 */
export function portable(line: string): string {
  const [, types] = /^type (.*)/.exec(line) ?? [];
  if (types === undefined || (types.includes(' . ') && !types.includes(' : '))) return line;
  return `typeof ${types.replace(/\w+/g, expressionOf)}`;
}

/** The reverse of `portable`, for a verdict map. */
export function plainType(line: string): string {
  let plain = line.replace('typeof ', 'type ');
  for (const [type, expression] of Object.entries(EXPRESSIONS))
    plain = plain.replaceAll(` ${expression} `, ` ${type} `);
  return plain;
}

function expressionOf(type: string): string {
  const expression = EXPRESSIONS[type];
  if (expression === undefined) throw new TypeError(`no expression is known for the nftables type ${type}`);
  return expression;
}

/** A table as input for nft. */
export function tableText(name: string, { family, sets, chains }: Table): string {
  const blocks = [
    ...sets.map((set) => {
      const elements = [...new Set(set.elements)];
      const content = elements.length === 0 ? [] : [`elements = { ${elements.join(', ')} }`];
      return block(`${setKeyword(set)} ${set.name}`, [...set.declaration.map(portable), ...content]);
    }),
    ...chains.map(({ name, base, rules }) =>
      block(`chain ${name}`, base ? [declarationOf(base), ...rules] : rules),
    ),
  ];
  return `table ${family} ${name} {\n${blocks.join('\n')}}\n`;
}

function declarationOf(stage: Stage): string {
  return `type ${stage.type ?? 'filter'} hook ${stage.hook} priority ${priorityText(stage)}; policy accept;`;
}

/** nft lists a priority that is at most this far from a named one as an offset from it. */
const PRIORITY_OFFSET_MAX = 10;

function priorityText(stage: Stage): string {
  for (const [name, value] of Object.entries(namedPriorities(stage))) {
    const offset = stage.priority - value;
    if (offset === 0) return name;
    if (Math.abs(offset) <= PRIORITY_OFFSET_MAX)
      return `${name} ${offset < 0 ? '-' : '+'} ${Math.abs(offset)}`;
  }
  return String(stage.priority);
}

/** The named priorities that every version of nft knows at a hook. */
function namedPriorities({ family, hook }: Stage): Readonly<Record<string, number>> {
  if (family === 'arp') return { filter: 0 };
  if (family === 'bridge') return { filter: -200, ...(hook === 'prerouting' && { dstnat: -300 }) };
  return {
    raw: -300,
    mangle: -150,
    filter: 0,
    ...(hook === 'prerouting' && { dstnat: -100 }),
    ...(hook === 'postrouting' && { srcnat: 100 }),
  };
}

function block(head: string, lines: readonly string[]): string {
  return `\t${head} {\n${lines.map((line) => `\t\t${line}\n`).join('')}\t}\n`;
}
