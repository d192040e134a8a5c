/**
 * Chooses the priorities of our routing rules among the foreign ones, which are never moved. Pure.
 *
 * Ours belong after the rule "lookup local", which Cilium and VRF setups move away from priority 0, and before every rule
 * that could divert their packets. The kernel puts a rule without a priority just before the second one, usually ours.
 * Where both cannot be had, ours go first, behind copies that look up the local table for the same packets.
 */
import { cidrsOverlap } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import type { Rule } from '../../linux/desired-state.ts';
import type { ActualRule, ActualState } from '../../linux/kernel.ts';
import { isCatchAll, isOurRule, LOCAL_TABLE, MAIN_RULE_PRIORITY } from '../../linux/ownership.ts';

/**
 * Ours overtake no rule with a lower number, such as Cilium's 9 and 10, unless they need the room. They take at most five
 * numbers, which leaves some for further rules without a priority, and ends a race with a program that wants to be first.
 */
export const OVERTAKEN_PRIORITY_MIN = 13;

type FoundRules = Pick<ActualState, 'rules' | 'withoutFirstRule'>;

/** The rules that the kernel should have. The priorities of `desired` are those for a host without foreign rules. */
export function placeRules(desired: readonly Rule[], actual: FoundRules): readonly Rule[] {
  return FAMILIES.flatMap((family) => {
    const foreign = actual.rules.filter((rule) => rule.family === family && !isOurRule(rule));
    const needed = desired.filter(
      (rule) => rule.family === family && (!rule.onlyBesideForeign || foreign.length > 0),
    );
    const local = localRulePriority(family, actual);
    return withLocalLookups(aheadOfRivals(needed, foreign, local), local);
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

/** Keeps the order of the rules, and their distance from the local rule as far as the foreign ones allow. */
function aheadOfRivals(
  rules: readonly Rule[],
  foreign: readonly ActualRule[],
  local: number,
): readonly Rule[] {
  const lastFirst = [...new Set(rules.map(({ priority }) => priority))].sort((a, b) => b - a);
  const placed: Rule[] = [];
  let next = MAIN_RULE_PRIORITY;
  for (const usual of lastFirst) {
    const group = rules.filter(({ priority }) => priority === usual);
    const rivals = foreign.filter((other) => group.some((rule) => isRival(other, rule, local)));
    const before = rivals.reduce((lowest, { priority }) => Math.min(lowest, priority), next);
    const priority = Math.min(local + usual, before - 1);
    placed.unshift(...group.map((rule) => ({ ...rule, priority })));
    next = priority;
  }
  return placed;
}

/** Whether our rule, given with its usual priority, has to come before a foreign one. */
function isRival(other: ActualRule, ours: Rule, local: number): boolean {
  if (other.priority < OVERTAKEN_PRIORITY_MIN || other.table === LOCAL_TABLE) return false;
  // A rule that drops packets is never bypassed on purpose, but it does not win just because the local rule has moved.
  if (other.action === 'drop' && other.priority <= ours.priority) return false;
  // Before the local rule, even a lookup in our own table takes the packets for the host's addresses.
  if (other.table === ours.table && other.priority > local) return false;
  return (
    ours.to === null || other.to === null || other.isInverted === true || cidrsOverlap(ours.to, other.to)
  );
}

/** Without the copies, the host would route the packets for its own addresses away. */
function withLocalLookups(rules: readonly Rule[], local: number): readonly Rule[] {
  const early = rules.filter(({ priority }) => priority <= local);
  const priority = Math.min(...early.map((rule) => rule.priority)) - 1;
  return [...early.map((rule) => ({ ...rule, priority, table: LOCAL_TABLE })), ...rules];
}
