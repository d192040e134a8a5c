/**
 * Tells the administrator's filters for pods from *general drops*, which name no pod but hit pods too. An example is the rule by
 * which Docker's manual restricts published ports. In doubt, a rule is for pods. Pure.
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
import type { ChainTable } from '../../../../linux/firewall/iptables-text.ts';
import { type Condition, type ForeignRule, namesInterface } from '../foreign/foreign-rule.ts';
import { parseIptablesRule } from '../foreign/iptables-rule.ts';
import { excludesPods, isFinalDrop, type Pods, parseChain } from './pod-chain.ts';

/** The options of conntrack that select a published port, which the parser does not know. */
const PUBLISHED_PORT = /( !)? --(ctorigdstport|ctdir) \S+/g;
/** The rate limit of a logging rule, which selects no sender. */
const LOG_LIMIT = / --limit(-burst)? \S+(?=.* -j (NF)?LOG)/g;
/** Only the cluster's traffic uses the tunnels. */
const TUNNEL = /^flannel/;

export interface UserRule extends ForeignRule {
  /** The number of rules before it in its chain, without the jump to the pods' accepts. */
  readonly index: number;
  readonly isForPods: boolean;
}

/** The foreign rules of a chain that a packet between pods may reach and match. */
export function rulesBetweenPods(table: ChainTable, pods: Pods, chain: string): readonly UserRule[] {
  const found: UserRule[] = [];
  let followsPodList = false;
  for (const [index, rule] of parseChain(table, chain).entries()) {
    const { action, conditions } = rule;
    if ('chain' in action && action.chain.startsWith('TSFLANNEL-')) continue;
    if (conditions.some((condition) => requiresOtherAddress(condition, pods))) continue;
    const isFinal = isFinalDrop(table, pods, rule);
    // After "-d POD -j RETURN", a drop is meant for the other pods, unless it guards an interface.
    const dropsRest = isFinal || (action.kind === 'drop' && !conditions.some(({ field }) => field === 'in'));
    found.push({ ...rule, index, isForPods: namesPods(rule, pods) || (followsPodList && dropsRest) });
    if (isFinal || takesAllPods(rule, pods)) break;
    followsPodList ||= returnsSomePods(rule, pods);
  }
  return found;
}

/** Whether the rule is a general drop, or leads to one. Visits each chain once. */
export function leadsToGeneralDrop(
  table: ChainTable,
  pods: Pods,
  rule: UserRule,
  visited: Set<string> = new Set(),
): boolean {
  const { action, conditions, isForPods } = rule;
  if (isForPods || conditions.some(requiresInvalid)) return false;
  if (!('chain' in action)) return action.kind === 'drop';
  if (visited.has(action.chain)) return false;
  visited.add(action.chain);
  return rulesBetweenPods(table, pods, action.chain).some((inner) =>
    leadsToGeneralDrop(table, pods, inner, visited),
  );
}

function namesPods({ text }: ForeignRule, pods: Pods): boolean {
  const { conditions } = parseIptablesRule(text.replace(PUBLISHED_PORT, '').replace(LOG_LIMIT, ''));
  return conditions.some((condition) => mayNamePods(condition, pods));
}

/** Whether no packet between pods gets to the next rule, as with ufw-docker's "-s 10.0.0.0/8 -j RETURN". */
function takesAllPods({ action, conditions }: ForeignRule, pods: Pods): boolean {
  return (
    ['accept', 'return', 'goto'].includes(action.kind) && conditions.every((one) => coversNetwork(one, pods))
  );
}

/** Whether the rule is an entry in a list of permitted pods. A set of senders is taken for external clients. */
function returnsSomePods({ action, conditions }: ForeignRule, pods: Pods): boolean {
  if (action.kind !== 'return' || conditions.some((condition) => excludesPods(condition, pods))) return false;
  return conditions.some((condition) => {
    const { field, values } = condition;
    const selects = field === 'src' ? values !== null : ['dst', 'mark', 'connectionMark'].includes(field);
    return selects && mayNamePods(condition, pods) && !coversNetwork(condition, pods);
  });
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
function mayNamePods({ field, values, isNegated }: Condition, { ranges, bridges }: Pods): boolean {
  // A rule for all senders outside a set is an allow list, like that of Docker's manual.
  if (values === null) return !(field === 'src' && isNegated);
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

/** `value` is a prefix, an address, or two addresses with a dash. */
function mayOverlap(value: string, range: Cidr): boolean {
  const prefix = parseCidr(value);
  if (prefix !== undefined) return cidrsOverlap(range, prefix);
  const [first, last = first] = value.split('-').map((text) => parseIp(text));
  if (first === undefined || last === undefined) return true;
  return compareIp(first, cidrLast(range)) <= 0 && compareIp(last, cidrBase(range)) >= 0;
}
