/**
 * Chooses the priorities of our routing rules among the foreign ones, which are never moved. Pure.
 *
 * Our rules go before every rule that could divert their packets, and otherwise as late as possible. The kernel puts a rule
 * without a priority just before the host's second rule, so an early rule of tsflannel would pull wg-quick's rules ahead of
 * numbered rules, such as the exception that keeps SSH out of the VPN.
 *
 * Cilium and VRF setups move the rule "lookup local" away from priority 0. Where our rules must precede it, they get copies
 * that look up the local table for the same packets.
 */
import { type Cidr, cidrCovers, cidrsOverlap, hostCidr } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import type { DesiredState, Rule } from '../../linux/desired-state.ts';
import type { ActualRule, ActualState } from '../../linux/kernel.ts';
import { isCatchAll, isOurRule, LOCAL_TABLE, MAIN_RULE_PRIORITY } from '../../linux/ownership.ts';

/**
 * The lowest priority number of a foreign rule that our rules may overtake. Our rules stay behind rules with lower
 * numbers, such as Cilium's 9 and 10, unless they need those numbers themselves. The limit lets users put a rule
 * first, and ends a race with a program that keeps moving its rule to the front.
 */
export const OVERTAKEN_PRIORITY_MIN = 13;

type FoundRules = Pick<ActualState, 'addresses' | 'rules' | 'withoutFirstRule'>;

/** What decides the priorities in one address family. */
interface HostRules {
  readonly foreign: readonly ActualRule[];
  /** The priority of the rule "lookup local". */
  readonly local: number;
  /** The host's addresses apart from tsflannel's. */
  readonly hostAddresses: readonly Cidr[];
}

/** The rules that the kernel should have, in the order of their nominal priorities in `desired`. */
export function placeRules(
  desired: Pick<DesiredState, 'addresses' | 'rules'>,
  actual: FoundRules,
): readonly Rule[] {
  const ourAddresses = new Set(desired.addresses.map(({ address }) => address));
  const hostAddresses = actual.addresses
    .map(({ ip }) => hostCidr(ip))
    .filter((address) => !ourAddresses.has(address));
  return FAMILIES.flatMap((family) => {
    const foreign = actual.rules.filter((rule) => rule.family === family && !isOurRule(rule));
    const needed = desired.rules.filter(
      (rule) => rule.family === family && (!rule.onlyBesideForeign || foreign.length > 0),
    );
    const local = localRulePriority(family, actual);
    return withLocalLookups(aheadOfRivals(needed, { foreign, local, hostAddresses }), local);
  });
}

/** The priority at which the kernel looks up the local table for all packets; infinite if it never does. */
function localRulePriority(family: Family, { rules, withoutFirstRule }: FoundRules): number {
  if (!withoutFirstRule?.includes(family)) return 0;
  const moved = rules.find(
    (rule) => rule.family === family && rule.table === LOCAL_TABLE && isCatchAll(rule),
  );
  return moved?.priority ?? Number.POSITIVE_INFINITY;
}

/**
 * Gives each rule the last free priority before our next rule, and before the foreign rules that could divert
 * its packets.
 */
function aheadOfRivals(rules: readonly Rule[], host: HostRules): readonly Rule[] {
  const lastFirst = [...new Set(rules.map(({ priority }) => priority))].sort((a, b) => b - a);
  const withoutBlocks = host.foreign.filter((other) => !rules.some((rule) => blocksContainers(other, rule)));
  const placed: Rule[] = [];
  let next = MAIN_RULE_PRIORITY;
  for (const nominal of lastFirst) {
    const group = rules.filter(({ priority }) => priority === nominal);
    const passable = withoutBlocks.filter((other) => mayOvertake(other, nominal));
    const rivals = passable.filter((other) => group.some((rule) => isRival(other, rule, host)));
    const before = rivals.reduce((lowest, { priority }) => Math.min(lowest, priority), next);
    const priority = freePriorityBefore(before, passable);
    placed.unshift(...group.map((rule) => ({ ...rule, priority })));
    next = priority;
  }
  return placed;
}

/**
 * Whether a foreign rule drops packets to a range within the destination network of our rule. A VPN's kill switch
 * does not count, because it covers a wider range.
 */
export function blocksContainers(other: ActualRule, ours: Rule): boolean {
  if (other.action !== 'drop' || other.isInverted) return false;
  return ours.to !== null && other.to !== null && cidrCovers(ours.to, other.to);
}

/**
 * Whether our rule may move to get ahead of a foreign rule. It does not move for a drop rule at or before its nominal
 * priority, because users block container traffic with such rules.
 */
function mayOvertake({ priority, action }: ActualRule, nominal: number): boolean {
  return action === 'drop' ? priority > nominal : priority >= OVERTAKEN_PRIORITY_MIN;
}

/**
 * The highest priority below `limit` that no foreign rule has. At a shared priority, the other program's "ip
 * rule delete priority N" could delete our rule instead.
 */
function freePriorityBefore(limit: number, foreign: readonly ActualRule[]): number {
  const taken = new Set(foreign.map(({ priority }) => priority));
  let priority = limit - 1;
  while (taken.has(priority)) priority -= 1;
  return priority;
}

/** Whether a foreign rule could divert the packets of our rule. */
function isRival(other: ActualRule, ours: Rule, { local, hostAddresses }: HostRules): boolean {
  if (other.table === LOCAL_TABLE) return false;
  // A rule that precedes "lookup local" diverts packets for the host's own addresses even if it uses our
  // table, so only a later one is harmless.
  if (other.table === ours.table && other.priority > local) return false;
  // Stay behind the VRFs' rule if it is first. Otherwise the kernel would put new rules without a priority
  // before it.
  if (other.isForVrfs && other.priority < local) return false;
  return other.isInverted === true || selectorsOverlap(other, ours, hostAddresses);
}

function selectorsOverlap(other: ActualRule, ours: Rule, hostAddresses: readonly Cidr[]): boolean {
  const conflictingBits = (other.mark ^ ours.mark) & other.mask & ours.mask;
  if (conflictingBits !== 0) return false;
  // Probes and forwarded connections have our marks, and do not come from the host's own addresses.
  if (ours.mask !== 0 && other.from !== undefined && hostAddresses.includes(other.from)) return false;
  return ours.to === null || other.to === null || cidrsOverlap(ours.to, other.to);
}

/**
 * Adds a copy that looks up the local table for each rule that precedes the rule "lookup local". Without the
 * copies, the host would route the packets for its own addresses away.
 */
function withLocalLookups(rules: readonly Rule[], local: number): readonly Rule[] {
  const early = rules.filter(({ priority }) => priority <= local);
  const priority = Math.min(...early.map((rule) => rule.priority)) - 1;
  return [...early.map((rule) => ({ ...rule, priority, table: LOCAL_TABLE })), ...rules];
}
