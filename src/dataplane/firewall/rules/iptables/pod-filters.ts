/**
 * Distinguishes the administrator's filters for pods from *general drops*, which name no pod but hit pods too. An
 * example of a general drop is the rule by which Docker's manual restricts published ports. An ambiguous rule counts as
 * a filter for pods. Pure.
 */
import {
  type Cidr,
  cidrBase,
  cidrCovers,
  cidrLast,
  cidrsOverlap,
  parseCidr,
} from '../../../../lib/net/cidr.ts';
import { compareIp, parseIp } from '../../../../lib/net/ip.ts';
import type { ChainTable } from '../../../../linux/firewall/iptables/iptables-text.ts';
import { type Condition, type Field, type ForeignRule, namesInterface } from '../foreign/foreign-rule.ts';
import { parseIptablesRule } from '../foreign/iptables-rule.ts';
import {
  excludesPods,
  hasFinalDrop,
  includesNew,
  isFinalDrop,
  leadsTo,
  leavesChain,
  type Pods,
  parseChain,
  takesAccepts,
} from './pod-chain.ts';

/** The options of conntrack that select a published port, which the parser does not know. */
const PUBLISHED_PORT = /( !)? --(ctorigdstport|ctdir) \S+/g;
/** The rate limit of a logging rule, which selects no sender. */
const LOG_LIMIT = / --limit(-burst)? \S+(?=.* -j (NF)?LOG)/g;
/** Matches the tunnel devices, which only the cluster's traffic uses. */
const TUNNEL = /^flannel/;
const SELECTING_FIELDS: readonly Field[] = ['src', 'dst', 'mark', 'connectionMark', 'sender'];

/**
 * Whether earlier rules have permitted selected pods, and how: by accept or by return. With both, the value
 * is `return`.
 */
type PodList = 'none' | 'accept' | 'return';

export interface UserRule extends ForeignRule {
  /** The number of rules before this one in its chain, not counting the jump to TSFLANNEL-PODS. */
  readonly index: number;
  readonly isForPods: boolean;
  /**
   * Whether the rule is the final drop of DOCKER-USER (it drops all new connections), or the final drop of a chain to
   * which that rule jumps.
   */
  readonly endsDockerUser: boolean;
  /**
   * Whether the rule is in or below a chain that pods skip entirely, because TSFLANNEL-PODS accepts their packets
   * before the jump to that chain.
   */
  readonly isSkipped: boolean;
  /** Whether the rule, or a jump that leads to it, applies to one incoming interface. */
  readonly hasInterface: boolean;
  /** Whether every new connection meets the conditions of the rule, and of the jumps that lead to it. */
  readonly takesAllNew: boolean;
  /** How the rules before this one, or before a jump that leads to it, have permitted selected pods. */
  readonly podList: PodList;
}

/** The foreign rules of a chain that a packet between pods may reach and match. `caller` is the jump to the chain. */
export function rulesBetweenPods(
  table: ChainTable,
  pods: Pods,
  chain: string,
  caller?: UserRule,
): readonly UserRule[] {
  const found: UserRule[] = [];
  const isFinalChain = caller?.endsDockerUser ?? hasFinalDrop(table, pods, chain);
  const isSkipped = caller?.isSkipped || (isFinalChain && !takesAccepts(table, chain));
  let podList = caller?.podList ?? 'none';
  for (const [index, rule] of parseChain(table, chain).entries()) {
    const { action, conditions } = rule;
    if ('chain' in action && action.chain.startsWith('TSFLANNEL-')) continue;
    if (conditions.some((condition) => requiresOtherAddress(condition, pods))) continue;
    const hasInterface =
      caller?.hasInterface || conditions.some(({ field, isNegated }) => field === 'in' && !isNegated);
    const takesAllNew = (caller?.takesAllNew ?? true) && conditions.every(includesNew);
    const isFinal = isFinalDrop(table, pods, rule);
    // After "-d POD -j RETURN", a drop is meant for the other pods. The same holds after accepts of selected pods,
    // unless the drop takes all new connections, and so only stands in for the policy of FORWARD.
    const isPolicy = isFinal && takesAllNew;
    const followsPodList = podList === 'return' || (podList === 'accept' && !isPolicy);
    const endsPodList =
      followsPodList && !hasInterface && isFinalDrop(table, pods, { ...rule, conditions: [] });
    const concernsPods = endsPodList || namesPods(rule, pods, hasInterface);
    const isForPods = caller?.isForPods || (concernsPods && !isSkipped);
    const endsDockerUser = isFinalChain && isFinal;
    found.push({ ...rule, index, isForPods, endsDockerUser, isSkipped, hasInterface, takesAllNew, podList });
    if (isFinal || takesAllPods(rule, pods)) break;
    podList = podListAfter(table, pods, rule, podList);
  }
  return found;
}

/** A key for a jump to a chain. Jumps with the same key get the same result from `rulesBetweenPods`. */
export function visitKey(chain: string, jump: UserRule): string {
  const { isForPods, endsDockerUser, isSkipped, hasInterface, takesAllNew, podList } = jump;
  return [chain, isForPods, endsDockerUser, isSkipped, hasInterface, takesAllNew, podList].join();
}

/** Whether the rule is a general drop, or leads to one. */
export function leadsToGeneralDrop(
  table: ChainTable,
  pods: Pods,
  rule: UserRule,
  visited: Set<string> = new Set(),
): boolean {
  const { action, conditions, isForPods } = rule;
  if (isForPods || conditions.some(requiresInvalid)) return false;
  if (!('chain' in action)) return action.kind === 'drop';
  const key = visitKey(action.chain, rule);
  if (visited.has(key)) return false;
  visited.add(key);
  return rulesBetweenPods(table, pods, action.chain, rule).some((inner) =>
    leadsToGeneralDrop(table, pods, inner, visited),
  );
}

function namesPods({ text }: ForeignRule, pods: Pods, hasInterface: boolean): boolean {
  const { conditions } = parseIptablesRule(text.replace(PUBLISHED_PORT, '').replace(LOG_LIMIT, ''));
  const isAllowList = ({ field, values, isNegated }: Condition): boolean =>
    hasInterface && field === 'src' && values === null && isNegated;
  return conditions.some((condition) => !isAllowList(condition) && mayNamePods(condition, pods));
}

/** Whether no packet between pods gets to the next rule, as with ufw-docker's "-s 10.0.0.0/8 -j RETURN". */
function takesAllPods({ action, conditions }: ForeignRule, pods: Pods): boolean {
  return (
    ['accept', 'return', 'goto'].includes(action.kind) && conditions.every((one) => coversNetwork(one, pods))
  );
}

function podListAfter(table: ChainTable, pods: Pods, rule: ForeignRule, before: PodList): PodList {
  if (before === 'return') return before;
  if (leavesChain(rule) && selectsPods(rule, pods)) {
    // Only a RETURN that this host's pods can match counts as `return`. After any other RETURN, as after an ACCEPT,
    // TSFLANNEL-PODS still overrides a final drop.
    const isForLocalPods = !rule.conditions.some((condition) => excludesPods(condition, pods));
    return isForLocalPods ? 'return' : 'accept';
  }
  return before === 'accept' || acceptsSomePods(table, pods, rule) ? 'accept' : 'none';
}

/** Whether the rule accepts selected pods, by itself or in a chain. */
function acceptsSomePods(table: ChainTable, pods: Pods, rule: ForeignRule): boolean {
  const accepts = ({ action }: ForeignRule): boolean => action.kind === 'accept';
  if (isForOthers(rule, pods)) return false;
  return leadsTo(table, rule, (entry) => selectsPods(entry, pods) && leadsTo(table, entry, accepts));
}

/**
 * Whether the rule is not meant for traffic between pods. That includes a rule for an interface other than the pods'
 * bridges and the tunnels, unless it is the incoming interface and the rule's source is a pod.
 */
function isForOthers({ conditions }: ForeignRule, pods: Pods): boolean {
  const isFromPod = conditions.some(
    (one) => one.field === 'src' && one.values !== null && !one.isNegated && isPodEntry(one, pods),
  );
  return conditions.some((condition) => {
    const mayCarryPods = mayNamePods(condition, pods) || (condition.field === 'in' && isFromPod);
    return excludesPods(condition, pods) && !mayCarryPods;
  });
}

/** Whether the rule may single out pods, as an entry of an allow list does. */
function selectsPods(rule: ForeignRule, pods: Pods): boolean {
  return !isForOthers(rule, pods) && rule.conditions.some((condition) => isPodEntry(condition, pods));
}

/** Whether the condition may single out pods. A range wider than the network, such as 10.0.0.0/8, does not. */
function isPodEntry(condition: Condition, pods: Pods): boolean {
  const isWider = coversNetwork(condition, pods) && condition.values?.[0] !== pods.ranges[0];
  return SELECTING_FIELDS.includes(condition.field) && mayNamePods(condition, pods) && !isWider;
}

function coversNetwork(condition: Condition, { ranges: [network] }: Pods): boolean {
  const prefix = requiresAddress(condition) ? parseCidr(condition.values?.[0] ?? '') : undefined;
  return prefix !== undefined && cidrCovers(prefix, network);
}

function requiresOtherAddress(condition: Condition, pods: Pods): boolean {
  return requiresAddress(condition) && !mayNamePods(condition, pods);
}

function requiresAddress({ field, isNegated }: Condition): boolean {
  return (field === 'src' || field === 'dst') && !isNegated;
}

function requiresInvalid({ field, values, isNegated }: Condition): boolean {
  return field === 'state' && !isNegated && values?.join() === 'invalid';
}

/** Whether a condition has an address or an interface of pods, or may stand for pods, as a set or a mark may. */
function mayNamePods({ field, values }: Condition, { ranges, bridges }: Pods): boolean {
  if (values === null) return true;
  switch (field) {
    case 'in':
    case 'out':
      return values.some(
        (value) => TUNNEL.test(value) || bridges.some((bridge) => namesInterface(value, bridge)),
      );
    case 'src':
    case 'dst':
    case 'originalDst':
      return values.some((value) => ranges.some((range) => mayOverlap(value, range)));
    case 'protocol':
    case 'port':
    case 'sourcePort':
    case 'icmpType':
    case 'state':
      return false;
    default:
      return true;
  }
}

/** Whether `value` may overlap the range. It is a prefix, an address, or two addresses with a dash. */
function mayOverlap(value: string, range: Cidr): boolean {
  const prefix = parseCidr(value);
  if (prefix !== undefined) return cidrsOverlap(range, prefix);
  const [first, last = first] = value.split('-').map((text) => parseIp(text));
  if (first === undefined || last === undefined) return true;
  return compareIp(first, cidrLast(range)) <= 0 && compareIp(last, cidrBase(range)) >= 0;
}
