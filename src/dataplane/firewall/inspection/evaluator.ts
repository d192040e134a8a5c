/**
 * Works out what a host's firewall rules do to one packet, from a snapshot of them. Pure. A rule that
 * cannot be interpreted may match or not, and then the verdict is `unsure`: a packet is called dropped only if that is
 * certain.
 */
import type { RulePlace } from '../../../api/problems/rule-place.ts';
import type { Evaluation } from '../../../api/why.ts';
import { ipFamily } from '../../../lib/net/ip.ts';
import { IPTABLES, NO_CHAINS } from '../../../linux/firewall/iptables/iptables-text.ts';
import { IPTABLES_VARIANTS } from '../../../linux/firewall/iptables/iptables-variant.ts';
import { isOfIptables, type NftChain } from '../../../linux/firewall/nft/nft-chains.ts';
import type { Ruleset } from '../../../linux/firewall/read/ruleset.ts';
import type { ForeignRule } from '../rules/foreign/foreign-rule.ts';
import { parseIptablesRule } from '../rules/foreign/iptables-rule.ts';
import { type BaseChain, iptablesBase, nftBases } from './base-chains.ts';
import { matchPacket, type Packet, type RoutedPacket } from './packet-match.ts';

export type Hook = 'prerouting' | 'input' | 'forward' | 'output' | 'postrouting';

export type { Ruleset };

/** A packet's way from one base chain on, and its result. */
interface Walk {
  readonly base: BaseChain;
  readonly packet: RoutedPacket;
  end: 'none' | 'accept' | 'drop';
  /** The rule or policy that dropped the packet. */
  rule: string | null;
  /** The chain of that rule; null for a policy. */
  chain: string | null;
  /** Where an accept would override that rule; null for a policy. */
  place: RulePlace | null;
  /** The jumps that led to that rule, and the rule itself. */
  path: readonly ForeignRule[];
  /** The first rule that may have dropped the packet, and its chain. */
  possibleDrop: { readonly text: string; readonly chain: string } | null;
  /** Whether a rule may have accepted the packet before a later one dropped it. */
  possiblyAccepted: boolean;
  /** The rules whose effect on the packet could not be told. */
  readonly undecided: ForeignRule[];
}

const DEPTH_MAX = 16;
const TABLES: Readonly<Record<Hook, readonly string[]>> = {
  prerouting: ['raw', 'mangle'],
  input: ['mangle', 'filter', 'security'],
  forward: ['mangle', 'filter', 'security'],
  output: ['raw', 'mangle', 'filter', 'security'],
  postrouting: ['mangle'],
};

export function evaluatePacket(ruleset: Ruleset, hooks: readonly Hook[], packet: Packet): Evaluation {
  const walks = allWalks(ruleset, hooks, packet);
  const dropped = walks.find(({ end, possiblyAccepted }) => end === 'drop' && !possiblyAccepted);
  if (dropped !== undefined) return { verdict: 'drop', rule: dropped.rule };
  if (ruleset.unreadable !== undefined) return { verdict: 'unknown', rule: null };
  const mayDrop = walks.find((walk) => !hasPassed(walk));
  if (mayDrop === undefined) return { verdict: 'pass', rule: null };
  return { verdict: 'unsure', rule: mayDrop.rule ?? mayDrop.base.label + mayDrop.possibleDrop?.text };
}

/** Where Docker's NAT sends a packet for an address of this host; null if it leaves the packet alone. */
export function dockerTranslation(
  { iptables }: Ruleset,
  packet: Packet,
): Pick<Packet, 'dst' | 'port'> | null {
  const rules = iptables.flatMap((variant) => variant.get('nat')?.get('DOCKER')?.rules ?? []);
  for (const text of rules) {
    const { conditions, action } = parseIptablesRule(text);
    if (matchPacket(conditions, { ...packet, isForHost: true }) !== 'yes') continue;
    if (action.kind !== 'dnat' || action.ip === null) return null;
    return { dst: action.ip, port: action.port ?? packet.port };
  }
  return null;
}

/** A rule or policy that drops the packet if the packet gets that far. */
export interface Drop {
  readonly rule: string;
  readonly base: BaseChain;
  /** The chain that has the rule; null for a policy. */
  readonly chain: string | null;
  readonly place: RulePlace;
  /** The jumps that lead to the rule, and the rule itself; empty for a policy. */
  readonly path: readonly ForeignRule[];
  /** Whether the packet certainly gets here. False if an earlier rule that cannot be interpreted may accept it. */
  readonly isCertain: boolean;
  /** The earlier rules whose effect on the packet could not be told. */
  readonly undecided: readonly ForeignRule[];
}

/** The drop that ends each base chain for this packet, if any. Drop rules that only may match, such as blocklists, are left out. */
export function findDrops(ruleset: Ruleset, hooks: readonly Hook[], packet: Packet): readonly Drop[] {
  const walks = allWalks(ruleset, hooks, packet);
  const drops = walks.flatMap((walk) => {
    const { base, rule, chain, path, undecided } = walk;
    if (rule === null) return [];
    const place = walk.place ?? base.placeOf(base.name);
    return { rule, base, chain, place, path, undecided, isCertain: !walk.possiblyAccepted };
  });

  // If a NOTRACK rule may match, evaluate the packet as untracked too: a rule for untracked packets may accept it.
  const untracking = walks.flatMap(({ undecided }) => undecided).filter(isNotrack);
  if (untracking.length === 0 || packet.state === 'untracked' || !hooks.includes('forward')) return drops;
  const ofUntracked = findDrops(ruleset, hooks, { ...packet, state: 'untracked' });
  if (ofUntracked.some(({ isCertain }) => isCertain)) return drops;
  return drops.map((drop) => ({ ...drop, isCertain: false, undecided: [...untracking, ...drop.undecided] }));
}

/** The first rule of each base chain that only may match the packet and drop it, as a blocklist does. */
export function possibleDrops(ruleset: Ruleset, hooks: readonly Hook[], packet: Packet): readonly Drop[] {
  return allWalks(ruleset, hooks, packet).flatMap(({ base, possibleDrop, undecided }) => {
    if (possibleDrop === null) return [];
    const { text, chain } = possibleDrop;
    const place = base.placeOf(chain, text);
    return { rule: base.label + text, base, chain, place, path: [], undecided, isCertain: false };
  });
}

/** The rules that certainly drop a packet in a hook. Each is listed once, although the default iptables is read twice. */
export function certainDrops(ruleset: Ruleset, hook: Hook, packet: Packet): readonly Drop[] {
  const drops = findDrops(ruleset, [hook], packet).filter(({ isCertain }) => isCertain);
  return drops.filter((drop) => drop === drops.find(({ rule }) => rule === drop.rule));
}

function isNotrack({ action, text }: ForeignRule): boolean {
  return action.kind === 'continue' && /\bnotrack\b/i.test(text);
}

/** The rules whose effect on this packet is unknown, such as rules that match a port if the packet's is arbitrary. */
export function undecidedRules(
  ruleset: Ruleset,
  hooks: readonly Hook[],
  packet: Packet,
): readonly ForeignRule[] {
  return allWalks(ruleset, hooks, packet).flatMap(({ undecided }) => undecided);
}

/** Whether `findDrops` would have a drop for this base chain. */
export function endsInDrop(base: BaseChain, packet: RoutedPacket): boolean {
  return walkFrom(base, packet).end === 'drop';
}

/** Whether this base chain certainly lets the packet through. */
export function certainlyPasses(base: BaseChain, packet: RoutedPacket): boolean {
  return hasPassed(walkFrom(base, packet));
}

function hasPassed({ end, possibleDrop }: Walk): boolean {
  return end !== 'drop' && possibleDrop === null;
}

/** The chains to evaluate from nft's listing: all but the built-in ones of tables that iptables lists. */
export function nativeChains({ iptables, nftables, nativeTables = [] }: Ruleset): readonly NftChain[] {
  const isSaved = (table: string): boolean =>
    !nativeTables.includes(table) && iptables.some((variant) => variant.get(table)?.size);
  return nftables.filter((chain) => !(isOfIptables(chain) && isSaved(chain.table)));
}

function allWalks(ruleset: Ruleset, hooks: readonly Hook[], packet: Packet): readonly Walk[] {
  const native = nativeChains(ruleset);
  const bases = hooks.flatMap((hook) => [
    ...ruleset.iptables.flatMap((variant, index) => {
      const tool = IPTABLES[ipFamily(packet.dst)] + (IPTABLES_VARIANTS[index] ?? '');
      return TABLES[hook].map((table) =>
        iptablesBase(table, variant.get(table) ?? NO_CHAINS, hook.toUpperCase(), tool),
      );
    }),
    ...nftBases(native, hook, ipFamily(packet.dst)),
  ]);
  const isForHost = !hooks.includes('forward') && (packet.out === null || packet.out === 'lo');
  return bases.map((base) => walkFrom(base, { ...packet, isForHost }));
}

function walkFrom(base: BaseChain, packet: RoutedPacket): Walk {
  const walk: Walk = {
    base,
    packet,
    end: 'none',
    rule: null,
    chain: null,
    place: null,
    path: [],
    possibleDrop: null,
    possiblyAccepted: false,
    undecided: [],
  };
  walkChain(walk, { chain: base.name, depth: 0, isCertain: true });
  return walk.end === 'none' && base.dropPolicy !== null
    ? { ...walk, end: 'drop', rule: base.label + base.dropPolicy }
    : walk;
}

/** A point on a packet's way. */
interface Position {
  readonly chain: string;
  /** The number of jumps from the base chain. */
  readonly depth: number;
  /** False if the packet may not get here. */
  readonly isCertain: boolean;
}

/** Follows the packet through the rules of one chain. Returns whether it may leave the chain without a verdict. */
function walkChain(walk: Walk, start: Position): boolean {
  let mayHaveReturned = false;
  let decidingRules = 0;
  for (const rule of walk.base.rulesOf(start.chain) ?? []) {
    const decides = rule.action.kind !== 'continue';
    if (decides) decidingRules += 1;
    const match = matchPacket(rule.conditions, walk.packet);
    if (match === 'no') continue;
    if ((match === 'maybe' && decides) || isNotrack(rule)) walk.undecided.push(rule);

    const isCertain = start.isCertain && !mayHaveReturned && match === 'yes';
    const next = applyAction(walk, rule, { ...start, isCertain });
    if (walk.end === 'drop') noteWayToDrop(walk, rule, start, decidingRules === 1);
    if (next === 'caller') mayHaveReturned = true;
    if (walk.end !== 'none' || (match === 'yes' && next !== 'next rule')) return mayHaveReturned;
  }
  return true;
}

/** Records what a rule does to a packet that matches it, and returns where that packet may go on. */
function applyAction(walk: Walk, rule: ForeignRule, position: Position): 'next rule' | 'caller' | 'nowhere' {
  const { action, text } = rule;
  const { chain, isCertain } = position;
  switch (action.kind) {
    case 'continue':
    case 'dnat':
    case 'snat':
      return 'next rule';
    case 'unknown':
      noteUnknownVerdict(walk, rule, chain);
      return 'next rule';
    case 'return':
      return 'caller';
    case 'accept':
      if (isCertain) walk.end = 'accept';
      else walk.possiblyAccepted = true;
      return 'nowhere';
    case 'drop':
      if (isCertain) [walk.end, walk.rule, walk.chain] = ['drop', walk.base.label + text, chain];
      else walk.possibleDrop ??= { text, chain };
      return 'nowhere';
    case 'jump':
    case 'goto': {
      const target = { chain: action.chain, depth: position.depth + 1, isCertain };
      const isKnown = target.depth <= DEPTH_MAX && walk.base.rulesOf(target.chain) !== undefined;
      if (!isKnown) noteUnknownVerdict(walk, rule, chain);
      const mayReturn = !isKnown || walkChain(walk, target);
      if (action.kind === 'jump') return 'next rule';
      return mayReturn ? 'caller' : 'nowhere';
    }
  }
}

/**
 * Adds a rule to the way to a drop, and suggests a place for an overriding accept. A chain whose first deciding rule
 * leads to the drop, as one that only logs and drops, may be shared by many rules, so its caller is used instead.
 */
function noteWayToDrop(walk: Walk, rule: ForeignRule, { chain, depth }: Position, isFirst: boolean): void {
  walk.path = [rule, ...walk.path];
  if (!isFirst || depth === 0) walk.place ??= walk.base.placeOf(chain, rule.text);
}

function noteUnknownVerdict(walk: Walk, rule: ForeignRule, chain: string): void {
  walk.undecided.push(rule);
  walk.possibleDrop ??= { text: rule.text, chain };
  walk.possiblyAccepted = true;
}
