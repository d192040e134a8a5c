/** Combines the searches for foreign drops between this host's part of a network and those of its peers. Pure. */
import { isFirewalldRule } from '../../../api/problems/firewalld.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import type { Ruleset } from './evaluator.ts';
import { type Crossing, peerDrops, type ScopedDrop } from './peer-drops.ts';
import { type Marks, passesAllTcp, type Side, totalBlock } from './total-block.ts';

/**
 * The drops of the examined peers, and those that together block all connections. A chain that certainly passes all
 * of TCP cuts no container off, so its drops count as deliberate. firewalld's do not: they show that its policy for
 * the cluster is missing.
 */
export function networkDrops(
  rules: Ruleset,
  examined: ReadonlyMap<Crossing, readonly ScopedDrop[]>,
  local: Side,
  peers: readonly Side[],
  marks: Marks = {},
): readonly ScopedDrop[] {
  const total = totalBlock(rules, local, peers, marks);
  const drops = peerDrops(rules, examined);
  const faults = drops.filter(
    ({ scope, isCertain, rule }) => scope === 'all' && isCertain && !isFirewalldRule(rule),
  );
  // The variants of iptables quote their policies alike, so one rule's text may stand for several chains.
  const sparingTcp = new Set(
    [...groupBy(total.length > 0 ? [] : faults, ({ rule }) => rule)].flatMap(([rule, same]) =>
      same.every(({ base }) => passesAllTcp(rules, base, local, peers, marks)) ? rule : [],
    ),
  );
  const scoped = drops.map(
    (drop): ScopedDrop =>
      drop.scope === 'all' && sparingTcp.has(drop.rule) ? { ...drop, scope: 'all-but-tcp' } : drop,
  );
  return [...scoped, ...total];
}
