/**
 * The text formats of iptables: parses the output of iptables-save, and writes the lines for iptables-restore that fill,
 * hook in or remove one of tsflannel's chains. Pure.
 */

import { differingParts } from '../../../lib/collections/immutable.ts';
import { type Cidr, cidrBase, cidrFamily, cidrLength, cidrOf } from '../../../lib/net/cidr.ts';
import { ipAdd } from '../../../lib/net/ip.ts';

/** The name of the tool for each address family. */
export const IPTABLES = { 4: 'iptables', 6: 'ip6tables' } as const;

/**
 * Why iptables cannot be used on a host.
 *
 * `program`: iptables is not installed.
 * `modules`: the kernel lacks the iptables extensions, as on RHEL 10 without kernel-modules-extra.
 * `table`: the table `filter` holds rules that were written with nft, which iptables cannot read.
 */
export type IptablesLack = 'program' | 'modules' | 'table';

/**
 * flannel's masquerade chain. It is the only chain of `nat` that tsflannel repairs and removes, so it must be listed
 * even if no rule jumps to it.
 */
export const FLANNEL_NAT_CHAIN = 'FLANNEL-POSTRTG';

/**
 * Matches the error with which iptables-nft stops at some native rules, such as one that sets a mark or tests a
 * MAC.
 */
export const UNPARSED_RULE: RegExp = /Parsing nftables rule failed/;

/**
 * A chain is edited in place only if it has at least this many rules for each changed one. Shorter chains are
 * rewritten, which costs no more.
 */
const RULES_PER_EDIT_MIN = 64;

interface Chain {
  /** `ACCEPT` or `DROP`; `-` for a chain that is not built in. */
  readonly policy: string;
  readonly rules: readonly string[];
}

export type ChainTable = ReadonlyMap<string, Chain>;

/** The tables in the output of iptables-save, by name. A table that was never used is missing. */
export function parseTables(saved: string): ReadonlyMap<string, ChainTable> {
  const tables = new Map<string, Map<string, { policy: string; rules: string[] }>>();
  let chains = new Map<string, { policy: string; rules: string[] }>();
  for (const line of saved.split('\n')) {
    if (line.startsWith('*')) {
      chains = new Map();
      tables.set(line.slice(1), chains);
      continue;
    }
    const nameEnd = line.startsWith('-A ') ? line.indexOf(' ', 3) : -1;
    if (nameEnd > 0) {
      chains.get(line.slice(3, nameEnd))?.rules.push(line);
      continue;
    }
    const [, chain, policy] = /^:(\S+) (\S+)/.exec(line) ?? [];
    if (chain !== undefined && policy !== undefined) chains.set(chain, { policy, rules: [] });
  }
  return tables;
}

/** The tables that iptables-save has left out, because they contain native nftables rules. */
export function incompatibleTables(saved: string): readonly string[] {
  return [...saved.matchAll(/^# Table `(\w+)' is incompatible/gm)].map(([, name = '']) => name);
}

/** The tables that iptables-save has printed without the base chains that nft has added. */
export function tablesWithNativeHooks(saved: string): readonly string[] {
  return [...saved.matchAll(/^# Table `(\w+)' contains incompatible/gm)].map(([, name = '']) => name);
}

export const NO_CHAINS: ChainTable = new Map();

export function rulesOf(table: ChainTable, chain: string): readonly string[] {
  return table.get(chain)?.rules ?? [];
}

/** The iptables-restore lines that give `chain` these rules, atomically. They create the chain if it is missing. */
export function fill(table: ChainTable, chain: string, rules: readonly string[]): readonly string[] {
  const present = rulesOf(table, chain);
  const { before: removed, after: added } = differingParts(present, rules);
  // A rule that seems replaced may only be spelled differently by iptables. Rewrite the whole chain, so that the caller
  // can learn iptables' spelling from the result.
  const isReplacement = removed.length > 0 && added.length > 0;
  if (isReplacement || (removed.length + added.length) * RULES_PER_EDIT_MIN > rules.length)
    return [`:${chain} - [0:0]`, ...rules];
  const firstDifferent = rules.findIndex((rule, index) => rule !== present[index]);
  const position = (firstDifferent < 0 ? rules.length : firstDifferent) + 1;
  return [
    ...removed.map(() => `-D ${chain} ${position}`),
    ...added.toReversed().map((rule) => rule.replace(`-A ${chain}`, `-I ${chain} ${position}`)),
  ];
}

/** Lines that make the jump to `chain` the first rule of `parent`, and the only such jump. */
export function jumpFirst(table: ChainTable, parent: string, chain: string): readonly string[] {
  const [first] = rulesOf(table, parent);
  const jumps = jumpsTo(table, parent, chain);
  if (first === `-A ${parent} -j ${chain}` && jumps.length === 1) return [];
  return [...jumps.map(() => `-D ${parent} -j ${chain}`), `-I ${parent} 1 -j ${chain}`];
}

/** Lines that make the jump to `chain` the last rule of `parent`, and the only such jump. */
export function jumpLast(table: ChainTable, parent: string, chain: string): readonly string[] {
  const jump = `-A ${parent} -j ${chain}`;
  const jumps = jumpsTo(table, parent, chain);
  if (rulesOf(table, parent).at(-1) === jump && jumps.length === 1) return [];
  return [...jumps.map(() => `-D ${parent} -j ${chain}`), jump];
}

/**
 * The table after applying the `-I` and `-D` lines among `lines`. Later lines of the same transaction take their rule
 * positions from it.
 */
export function afterChanges(table: ChainTable, lines: readonly string[]): ChainTable {
  const changed = new Map(table);
  for (const line of lines) {
    const [, command, chain, position, rest] = /^-([ID]) (\S+) (?:(\d+) )?(.*)/.exec(line) ?? [];
    if (chain === undefined) continue;
    const rule = `-A ${chain} ${rest}`;
    const rules = [...rulesOf(changed, chain)];
    if (command === 'I') rules.splice(Number(position ?? 1) - 1, 0, rule);
    else if (rules.includes(rule)) rules.splice(rules.indexOf(rule), 1);
    changed.set(chain, { policy: table.get(chain)?.policy ?? '-', rules });
  }
  return changed;
}

/** Lines that take away `chain` and the jumps to it. */
export function withdraw(table: ChainTable, parent: string, chain: string): readonly string[] {
  return [
    ...jumpsTo(table, parent, chain).map(() => `-D ${parent} -j ${chain}`),
    ...deleteChain(table, chain),
  ];
}

export function deleteChain(table: ChainTable, chain: string): readonly string[] {
  return table.has(chain) ? [`-F ${chain}`, `-X ${chain}`] : [];
}

/** The chains that packets can reach from `start`, including itself. */
export function reachedFrom(table: ChainTable, start: string): ReadonlySet<string> {
  const reached = new Set([start]);
  for (const chain of reached)
    for (const rule of rulesOf(table, chain)) {
      const lastWord = rule.slice(rule.lastIndexOf(' ') + 1);
      if (table.has(lastWord)) reached.add(lastWord);
    }
  return reached;
}

export function jumpsTo(table: ChainTable, parent: string, chain: string): readonly string[] {
  return rulesOf(table, parent).filter((rule) => rule === `-A ${parent} -j ${chain}`);
}

/** An address or a prefix as iptables prints it. */
export function asPrefix(address: string): string {
  if (address.includes('/')) return address;
  return `${address}/${address.includes(':') ? 128 : 32}`;
}

/**
 * Splits an IPv4 /24 into two /25s, for rules that every packet meets; other subnets stay whole. iptables-nft matches a
 * /24 by loading three bytes, which costs the kernel two function calls, whereas a /25 is matched inline. This makes
 * container traffic 1 to 2 % faster.
 */
export function quickPrefixes(subnet: Cidr): readonly Cidr[] {
  if (cidrFamily(subnet) !== 4 || cidrLength(subnet) !== 24) return [subnet];
  return [0n, 128n].map((offset) => cidrOf(ipAdd(cidrBase(subnet), offset), 25));
}

/** The input for iptables-restore that applies these lines to one table, all at once. Empty if there are none. */
export function transaction(table: string, lines: readonly string[]): string {
  return lines.length === 0 ? '' : `*${table}\n${lines.join('\n')}\nCOMMIT\n`;
}
