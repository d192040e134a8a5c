/** Warns where the priorities that our routing rules need can defeat a foreign rule. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { FAMILIES } from '../../lib/net/ip.ts';
import type { Rule } from '../../linux/desired-state.ts';
import type { ActualRule } from '../../linux/kernel.ts';
import { isOurRule, LOCAL_TABLE, MAIN_RULE_PRIORITY } from '../../linux/ownership.ts';
import { blocksContainers } from './rule-placement.ts';

/** A rule that the kernel has numbered is at most this far before the next foreign rule. Our rules have left the gap. */
const AUTOMATIC_GAP_MAX = 32;
/** The protocol of rules from `ip rule add`. Network managers set a protocol, and also a priority. */
const NO_PROTOCOL = 0;

/** At most one warning of each kind for each address family. `placed` has our rules at the priorities that they were given. */
export function ruleOrderProblems(placed: readonly Rule[], found: readonly ActualRule[]): readonly Problem[] {
  return FAMILIES.flatMap((family) => {
    const ours = placed.filter((rule) => rule.family === family);
    const foreign = found.filter(
      (rule) => rule.family === family && rule.priority < MAIN_RULE_PRIORITY && !isOurRule(rule),
    );
    return [...bypassedBlock(ours, foreign), ...endangeredException(ours, foreign)];
  });
}

/** Finds a block that follows our rule, because a still earlier foreign rule could divert all container traffic. */
function bypassedBlock(ours: readonly Rule[], foreign: readonly ActualRule[]): readonly Problem[] {
  const block = foreign.find((other) =>
    ours.some((rule) => rule.priority < other.priority && blocksContainers(other, rule)),
  );
  if (block === undefined) return [];
  return [problem('drop-rule-bypassed', { family: block.family, priority: block.priority })];
}

/**
 * Finds a numbered exception between our first rule and wg-quick's rule. If wg-quick restarts before the agent has moved
 * our rule back, the kernel puts wg-quick's rules before our rule, and so before the exception.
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
  if (rule.protocol !== NO_PROTOCOL) return false;
  const priorities = [...foreign.map(({ priority }) => priority), MAIN_RULE_PRIORITY];
  return priorities.some((next) => next > rule.priority && next - rule.priority <= AUTOMATIC_GAP_MAX);
}

/** Whether a rule routes only the packets of certain addresses, ports or users. */
function isException(rule: ActualRule): boolean {
  if (rule.action === 'drop' || rule.table === LOCAL_TABLE || rule.isForVrfs) return false;
  return rule.from !== undefined || rule.to !== null || rule.hasOtherSelectors === true;
}
