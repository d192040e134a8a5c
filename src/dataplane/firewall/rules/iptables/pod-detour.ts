/**
 * Leads traffic between pods past the drops in DOCKER-USER that name no pod, such as the rule by which Docker's manual restricts
 * published ports. An early accept would also skip policy controllers. So just before the first such drop, that traffic goes to a
 * chain with copies of the remaining rules, from which it returns to FORWARD. Pure.
 */
import { type Cidr, cidrBase, cidrLast, cidrsOverlap, parseCidr } from '../../../../lib/net/cidr.ts';
import { compareIp, parseIp } from '../../../../lib/net/ip.ts';
import {
  afterChanges,
  type ChainTable,
  deleteChain,
  fill,
  rulesOf,
} from '../../../../linux/firewall/iptables-text.ts';
import { type Condition, type ForeignRule, namesInterface } from '../foreign/foreign-rule.ts';
import { parseIptablesRule } from '../foreign/iptables-rule.ts';
import { hasFinalDrop, type PodChain, parseChain, repairPodChain } from './pod-chain.ts';

const DOCKER_USER = 'DOCKER-USER';
const DETOUR_CHAIN = 'TSFLANNEL-PODS-USER';
/** The options of conntrack that select a published port, which the parser does not know. */
const PUBLISHED_PORT = /( !)? --(ctorigdstport|ctdir) \S+/g;
/** Only the cluster's traffic uses the tunnels. */
const TUNNEL = /^flannel/;

interface Detour {
  /** The rule that leads to the chain, without its command. */
  readonly entry: string;
  /** The number of rules before it in DOCKER-USER. */
  readonly index: number;
  readonly copies: readonly string[];
}

/** The iptables-restore lines that put the pods' accepts and their detour in place; null removes both. */
export function repairPodRules(table: ChainTable, pods: PodChain | null): readonly string[] {
  const present = rulesOf(table, DOCKER_USER);
  const entries = present.filter((rule) => rule.endsWith(` -g ${DETOUR_CHAIN}`));
  const deletions = entries.map((rule) => rule.replace(/^-A/, '-D'));
  const withoutDetour = afterChanges(table, deletions);
  const accepts = repairPodChain(withoutDetour, pods);
  const detour = pods && planDetour(withoutDetour, pods);
  if (detour === null) return [...deletions, ...deleteChain(table, DETOUR_CHAIN), ...accepts];
  const { entry, index, copies } = detour;
  const isInPlace = entries.length === 1 && present[index] === `-A ${DOCKER_USER} ${entry}`;
  const move = isInPlace ? [] : [...deletions, `-I ${DOCKER_USER} ${index + 1} ${entry}`];
  return [...accepts, ...fill(table, DETOUR_CHAIN, [...copies, `-A ${DETOUR_CHAIN} -j RETURN`]), ...move];
}

/** Null if no detour is needed, or if it could not keep all other rules in force. */
function planDetour(table: ChainTable, pods: PodChain): Detour | null {
  const [network] = pods.ranges;
  // The pods' accepts precede a final drop, and must not be skipped.
  if (network === undefined || hasFinalDrop(table, pods, DOCKER_USER)) return null;
  const isSkipped = (rule: ForeignRule): boolean => dropsWithoutNamingPods(rule, pods);
  const rules = parseChain(table, DOCKER_USER);
  // A ban of other addresses drops no pod's packets anyway.
  const index = rules.findIndex((rule) => isSkipped(rule) && !rule.conditions.some(requiresAddress));
  if (index < 0) return null;
  const kept = rules.slice(index).filter((rule) => !isSkipped(rule) && !jumpsToBans(table, rule, pods));
  if (!kept.every(canCopy)) return null;
  const copies = kept.map(({ text }) => text.replace(DOCKER_USER, DETOUR_CHAIN));
  return { entry: `-s ${network} -d ${network} -g ${DETOUR_CHAIN}`, index, copies };
}

function dropsWithoutNamingPods({ action, text }: ForeignRule, pods: PodChain): boolean {
  if (action.kind !== 'drop') return false;
  const { conditions } = parseIptablesRule(text.replace(PUBLISHED_PORT, ''));
  const hasInterface = conditions.some(({ field, isNegated }) => field === 'in' && !isNegated);
  const isAllowList = ({ field, values, isNegated }: Condition): boolean =>
    hasInterface && field === 'src' && values === null && isNegated;
  return conditions.every((one) => isAllowList(one) || !mayNamePods(one, pods));
}

/** Whether a rule leads to a chain like fail2ban's, which only drops other addresses and then returns. */
function jumpsToBans(table: ChainTable, { action }: ForeignRule, pods: PodChain): boolean {
  if (action.kind !== 'jump') return false;
  const rules = parseChain(table, action.chain);
  const isBan = (rule: ForeignRule): boolean =>
    rule.conditions.some(requiresAddress) && dropsWithoutNamingPods(rule, pods);
  return rules.at(-1)?.action.kind === 'return' && rules.slice(0, -1).every(isBan);
}

function requiresAddress({ field, isNegated }: Condition): boolean {
  return (field === 'src' || field === 'dst') && !isNegated;
}

/** A copy that refers to a chain or a set would keep its owner from deleting that. */
function canCopy({ action, text }: ForeignRule): boolean {
  return !('chain' in action) && !/ --(match|add|del|map)-set /.test(text);
}

/** Whether a condition has an address or an interface of pods, or may stand for pods, as a set or a mark may. */
function mayNamePods({ field, values }: Condition, { ranges, bridges }: PodChain): boolean {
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

/** `value` is a prefix, an address, or two addresses with a dash. */
function mayOverlap(value: string, range: Cidr): boolean {
  const prefix = parseCidr(value);
  if (prefix !== undefined) return cidrsOverlap(range, prefix);
  const [first, last = first] = value.split('-').map((text) => parseIp(text));
  if (first === undefined || last === undefined) return true;
  return compareIp(first, cidrLast(range)) <= 0 && compareIp(last, cidrBase(range)) >= 0;
}
