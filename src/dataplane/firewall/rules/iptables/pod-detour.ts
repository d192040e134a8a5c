/**
 * Builds the detour, which leads traffic between pods past the general drops (those that name no pod) in
 * DOCKER-USER and the chains below it. An early accept would also skip policy controllers, and iptables
 * cannot skip a single rule. So just before the first general drop, that traffic goes to a copy of the
 * remaining rules without such drops, from which it returns to FORWARD. Pure.
 */
import {
  afterChanges,
  type ChainTable,
  fill,
  jumpsTo,
  rulesOf,
} from '../../../../linux/firewall/iptables/iptables-text.ts';
import type { ForeignRule } from '../foreign/foreign-rule.ts';
import { isNativeRule } from '../foreign/iptables-rule.ts';
import {
  DETOUR_CHAIN,
  DOCKER_USER,
  hasFinalDrop,
  isLogging,
  POD_CHAIN,
  type PodChain,
  type Pods,
  repairPodChain,
} from './pod-chain.ts';
import { leadsToGeneralDrop, rulesBetweenPods, type UserRule, visitKey } from './pod-filters.ts';

/**
 * Matches a rule that uses an ipset. A copy that refers to a set keeps the set's owner from destroying it, so
 * such rules are copied only if DOCKER-USER ends in a drop of all new connections (a final drop).
 */
const USES_SET = / --(match|add|del|map)-set /;
const SET_TARGET = / -j SET /;
const TARGET = /-[jg] \S+$/;

export interface Detour {
  /** The rules of DOCKER-USER that are or lead to a general drop. */
  readonly drops: readonly [ForeignRule, ...ForeignRule[]];
  /** The number of rules in DOCKER-USER before the detour. */
  readonly index: number;
  /** The copied chains, each after those that it leads to. */
  readonly chains: ReadonlyMap<string, readonly Copy[]>;
  /** A rule that can be neither skipped nor copied, and so prevents the detour. */
  readonly obstacle: string | null;
}

interface Copy {
  readonly original: ForeignRule;
  /** The matches and the target. */
  readonly body: string;
}

/**
 * The iptables-restore lines that install the pods' accept rules and the detour. If `pods` is null, they remove both.
 */
export function repairPodRules(table: ChainTable, pods: PodChain | null): readonly string[] {
  const present = rulesOf(table, DOCKER_USER);
  const entries = present.filter((rule) => rule.endsWith(` -g ${DETOUR_CHAIN}`));
  const deletions = entries.map(asDeletion);
  const withoutDetour = afterChanges(table, deletions);
  const detour = pods && planDetour(withoutDetour, pods);
  if (pods === null || detour === null || detour.obstacle !== null)
    return [...deletions, ...repairPodChain(withoutDetour, pods), ...repairCopies(table, new Map())];
  const [network] = pods.ranges;
  const entry = `-s ${network} -d ${network} -g ${DETOUR_CHAIN}`;
  const isInPlace = entries.length === 1 && present[detour.index] === `-A ${DOCKER_USER} ${entry}`;
  // Delete the jump to the pods' accept rules too, because `detour.index` does not count it. `repairPodChain` puts it
  // back.
  const move = isInPlace
    ? []
    : [
        ...deletions,
        ...jumpsTo(table, DOCKER_USER, POD_CHAIN).map(asDeletion),
        `-I ${DOCKER_USER} ${detour.index + 1} ${entry}`,
      ];
  return [...repairCopies(table, detour.chains), ...move, ...repairPodChain(afterChanges(table, move), pods)];
}

/** Plans the detour; null if pods meet no general drop. */
export function planDetour(table: ChainTable, pods: Pods): Detour | null {
  const rules = rulesBetweenPods(table, pods, DOCKER_USER);
  const [drop, ...laterDrops] = rules.filter((rule) => leadsToGeneralDrop(table, pods, rule));
  if (drop === undefined) return null;
  // Start the detour before any logging rules that directly precede the drop: they would log the pods' packets as
  // blocked.
  const rest = rules.slice(rules.findLastIndex((rule) => rule.index < drop.index && !isLogging(rule)) + 1);
  const chains = copyChains(table, pods, rest);
  // With a final drop, copy even rules with sets. Without the detour, pods would have to be accepted before
  // that drop, and would skip the rest of FORWARD.
  const mayCopySets = hasFinalDrop(table, pods, DOCKER_USER);
  const copies = [...chains.values()].flat();
  const obstacle = copies.find(
    ({ original, body }) => isNativeRule(original.text) || (!mayCopySets && USES_SET.test(body)),
  );
  return {
    drops: [drop, ...laterDrops],
    index: (rest[0] ?? drop).index,
    chains,
    obstacle: obstacle?.original.text ?? null,
  };
}

/**
 * Copies rules of DOCKER-USER and the chains that they lead to. A jump to an original chain would keep its owner from
 * deleting it. The recursion ends, because iptables permits no loop.
 */
function copyChains(table: ChainTable, pods: Pods, first: readonly UserRule[]): Detour['chains'] {
  const chains = new Map<string, readonly Copy[]>();
  const names = new Map<string, string | null>();

  /** Copies a chain, and returns the name of the copy; null if nothing in the chain concerns pods. */
  function copyChain(chain: string, caller: UserRule): string | null {
    const key = visitKey(chain, caller);
    const known = names.get(key);
    if (known !== undefined) return known;
    const copies = copyRules(rulesBetweenPods(table, pods, chain, caller));
    const name = copies.length === 0 ? null : `${DETOUR_CHAIN}-${chains.size + 1}`;
    if (name !== null) chains.set(name, copies);
    names.set(key, name);
    return name;
  }

  function copyRules(rules: readonly UserRule[]): readonly Copy[] {
    const copies = rules.flatMap((rule) => copyRule(rule) ?? []);
    // Omit trailing returns: they change nothing, and those of an allow list often use an ipset, which could
    // prevent the detour.
    return copies.slice(0, copies.findLastIndex(({ body }) => !body.endsWith('-j RETURN')) + 1);
  }

  function copyRule(original: UserRule): Copy | null {
    const { action, text, isForPods, isSkipped } = original;
    // Do not copy a rule that adds to an ipset in a chain that pods skip: it often bans the senders that
    // reach the final drop.
    if (isSkipped && SET_TARGET.test(text)) return null;
    const body = text.replace(/^-A \S+ ?/, '');
    if (action.kind === 'drop' || isLogging(original)) return isForPods ? { original, body } : null;
    if (!('chain' in action && table.has(action.chain))) return body === '' ? null : { original, body };
    const name = copyChain(action.chain, original);
    if (name !== null) return { original, body: body.replace(/\S+$/, name) };
    return action.kind === 'goto' ? { original, body: body.replace(TARGET, '-j RETURN') } : null;
  }

  return chains.set(DETOUR_CHAIN, copyRules(first));
}

/** Fills the wanted copies, and deletes all others. */
function repairCopies(table: ChainTable, wanted: Detour['chains']): readonly string[] {
  const fills = [...wanted].flatMap(([chain, copies]) =>
    fill(table, chain, [...copies.map(({ body }) => `-A ${chain} ${body}`), `-A ${chain} -j RETURN`]),
  );
  const stale = [...table.keys()].filter((chain) => chain.startsWith(DETOUR_CHAIN) && !wanted.has(chain));
  return [...fills, ...stale.map((chain) => `-F ${chain}`), ...stale.map((chain) => `-X ${chain}`)];
}

function asDeletion(rule: string): string {
  return rule.replace(/^-A/, '-D');
}
