/**
 * Lists the drops in and below DOCKER-USER that pods bypass through the installed detour chain
 * (pod-detour.ts). Pure.
 */
import type { ChainTable } from '../../../linux/firewall/iptables/iptables-text.ts';
import { DOCKER_USER, isDetour, type Pods, parseChain } from '../rules/iptables/pod-chain.ts';
import { leadsToGeneralDrop, rulesBetweenPods, type UserRule } from '../rules/iptables/pod-filters.ts';

/** The jumps that lead from DOCKER-USER to a drop, and then that drop, as iptables-save prints them. */
export type SkippedDrop = readonly string[];

/** The first `max` skipped drops. None if the table has no detour. */
export function skippedDrops(table: ChainTable, pods: Pods, max: number): readonly SkippedDrop[] {
  const detour = parseChain(table, DOCKER_USER).findIndex(isDetour);
  if (detour < 0) return [];
  const found: SkippedDrop[] = [];

  function visit(rule: UserRule, jumps: readonly string[]): void {
    if (found.length === max || !leadsToGeneralDrop(table, pods, rule)) return;
    const path = [...jumps, rule.text];
    if ('chain' in rule.action) {
      for (const inner of rulesBetweenPods(table, pods, rule.action.chain, rule)) visit(inner, path);
    } else {
      found.push(path);
    }
  }

  for (const rule of rulesBetweenPods(table, pods, DOCKER_USER)) if (rule.index > detour) visit(rule, []);
  return found;
}
