/** Warns if our routing rules, at the priorities that they need, can make a foreign rule ineffective. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { type Cidr, cidrCovers, cidrsOverlap } from '../../lib/net/cidr.ts';
import { FAMILIES } from '../../lib/net/ip.ts';
import type { Rule } from '../../linux/desired-state.ts';
import type { ActualRule } from '../../linux/kernel.ts';
import { isOurRule, LOCAL_TABLE, MAIN_RULE_PRIORITY, MAIN_TABLE } from '../../linux/ownership.ts';
import { isContainerBridge } from './misrouted.ts';
import { blocksContainers } from './rule-placement.ts';

/**
 * The largest priority gap to the next foreign rule at which a rule still counts as numbered by the kernel. There can
 * be a gap because our own rules may lie in between.
 */
const AUTOMATIC_GAP_MAX = 32;
/** The protocol of rules from `ip rule add`. Network managers set a protocol, and also a priority. */
const NO_PROTOCOL = 0;

/**
 * The warnings about the order of rules, at most one of each kind for each address family. `placed` has our
 * rules at the priorities that they were given.
 */
export function ruleOrderProblems(placed: readonly Rule[], found: readonly ActualRule[]): readonly Problem[] {
  return FAMILIES.flatMap((family) => {
    const ours = placed.filter((rule) => rule.family === family);
    const foreign = found.filter(
      (rule) => rule.family === family && rule.priority < MAIN_RULE_PRIORITY && !isOurRule(rule),
    );
    return [
      ...bypassedBlock(ours, foreign),
      ...overtakenDrop(ours, foreign),
      ...endangeredException(ours, foreign),
    ];
  });
}

/**
 * Finds a foreign rule that blocks container traffic but comes after our rule. Our rule goes that early when
 * a still earlier foreign rule could divert all container traffic.
 */
function bypassedBlock(ours: readonly Rule[], foreign: readonly ActualRule[]): readonly Problem[] {
  const block = foreign.find((other) =>
    ours.some((rule) => rule.priority < other.priority && blocksContainers(other, rule)),
  );
  if (block === undefined) return [];
  return [problem('drop-rule-bypassed', { family: block.family, priority: block.priority })];
}

/**
 * Finds a drop rule that our rule precedes although it may be meant for traffic to containers. Our rule goes first
 * because a VPN's kill switch looks the same, and would cut the containers off from the cluster.
 */
function overtakenDrop(ours: readonly Rule[], foreign: readonly ActualRule[]): readonly Problem[] {
  for (const rule of ours) {
    const { family, table, to: network } = rule;
    if (table !== MAIN_TABLE || network === null) continue;
    const exemptedAt = Math.min(
      ...foreign.filter((other) => exempts(other, network)).map(({ priority }) => priority),
    );
    const drop = foreign
      .filter(({ priority }) => priority > rule.priority && priority < exemptedAt)
      .find((other) => !blocksContainers(other, rule) && mayBeMeantFor(network, other, foreign));
    if (drop !== undefined)
      return [problem('drop-rule-overtaken', { family, priority: drop.priority, network })];
  }
  return [];
}

/** Whether a foreign rule sends all traffic for `network` to the main table, as our rule does. */
function exempts({ plain, table, mask, iif, to }: ActualRule, network: Cidr): boolean {
  const takesAllSenders = plain && mask === 0 && iif === undefined;
  return takesAllSenders && table === MAIN_TABLE && to !== null && cidrCovers(to, network);
}

/**
 * Whether a drop rule may be meant for container traffic: it names containers, or it selects some packets and
 * was added without a priority, which puts it first.
 */
function mayBeMeantFor(network: Cidr, rule: ActualRule, foreign: readonly ActualRule[]): boolean {
  const { action, iif, from, to } = rule;
  if (action !== 'drop' || rule.isForVrfs) return false;
  if (rule.isInverted) {
    // "not fwmark" is a VPN's kill switch.
    const sparesNetwork = to !== null && cidrCovers(to, network);
    return rule.mask === 0 && !sparesNetwork && hasAutomaticPriority(rule, foreign);
  }
  if (to !== null && !cidrsOverlap(to, network)) return false;
  if (iif !== undefined && isContainerBridge(iif)) return true;
  if (from !== undefined && cidrCovers(network, from)) return true;
  // For a rule with a mark, only a priority just before the main table's counts as automatic. Tailscale
  // explicitly numbers such a rule close to its next rule.
  if (rule.mask !== 0) return hasAutomaticPriority(rule, []);
  const isSelective =
    iif !== undefined || from !== undefined || to !== null || rule.hasOtherSelectors === true;
  return isSelective && hasAutomaticPriority(rule, foreign);
}

/**
 * Finds an exception to the VPN (see `isException`) with an explicit priority between our first rule and wg-quick's
 * rule. If wg-quick restarts before the agent has moved our rule back, the kernel puts wg-quick's rules before our
 * rule, and so before the exception.
 */
function endangeredException(ours: readonly Rule[], foreign: readonly ActualRule[]): readonly Problem[] {
  const vpn = foreign.find((rule) => isOfWgQuick(rule, foreign));
  if (vpn === undefined) return [];
  const ourFirst = Math.min(...ours.map(({ priority }) => priority));
  const exception = foreign
    .filter(isException)
    .find(({ priority }) => priority > ourFirst && priority < vpn.priority - AUTOMATIC_GAP_MAX);
  if (exception === undefined) return [];
  return [problem('vpn-exception-at-risk', { family: exception.family, priority: exception.priority })];
}

/** Whether a rule is "not fwmark MARK lookup TABLE", with a priority that the kernel seems to have chosen. */
function isOfWgQuick(rule: ActualRule, foreign: readonly ActualRule[]): boolean {
  if (!rule.isInverted || rule.mask === 0 || rule.action !== undefined) return false;
  return hasAutomaticPriority(rule, foreign);
}

function hasAutomaticPriority(rule: ActualRule, foreign: readonly ActualRule[]): boolean {
  if (rule.protocol !== NO_PROTOCOL) return false;
  const priorities = [...foreign.map(({ priority }) => priority), MAIN_RULE_PRIORITY];
  return priorities.some((next) => next > rule.priority && next - rule.priority <= AUTOMATIC_GAP_MAX);
}

/** Whether a rule routes only the packets of certain addresses, ports or users. */
function isException(rule: ActualRule): boolean {
  if (rule.action === 'drop' || rule.table === LOCAL_TABLE || rule.isForVrfs) return false;
  return rule.from !== undefined || rule.to !== null || rule.hasOtherSelectors === true;
}
