/**
 * Finds rules of other programs that drop the traffic of this host's containers: rules of firewalld, of an
 * administrator's nftables table, or of the other variant of iptables. tsflannel's accept rules cannot override them,
 * so they are reported as problems. A rule is an error only if it certainly drops the traffic. A rule that is not
 * understood, or that peer-drops.ts considers deliberate, is never an error.
 */

import { problem } from '../../../api/problems/catalogue.ts';
import { type FirewalldSteps, type Flow, isFirewalldRule } from '../../../api/problems/firewalld.ts';
import type { BlockedDetour } from '../../../api/problems/pod-firewall.ts';
import type { Problem } from '../../../api/status.ts';
import { sliceOf } from '../../../cluster/state/networks/named-network.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { cached } from '../../../lib/collections/immutable.ts';
import { type Cidr, cidrCovers, cidrFamily, cidrLast } from '../../../lib/net/cidr.ts';
import { firstUplink } from '../../../lib/net/uplinks.ts';
import { IPTABLES } from '../../../linux/firewall/iptables/iptables-text.ts';
import { MARKS } from '../../../linux/firewall/marks.ts';
import { NETWORK_DEVICE, type RuntimeName } from '../../../runtime/names.ts';
import {
  containerSubnets,
  type FirewallConfig,
  type FirewallFamily,
  type FirewallNetwork,
  type PeerSource,
  peerSources,
} from '../rules/config.ts';
import { findBlockedDetour } from './blocked-detour.ts';
import { findBlockedMember } from './blocked-members.ts';
import { DOCKER_TABLE } from './docker-nftables.ts';
import type { Ruleset } from './evaluator.ts';
import { dockerZoneBridges, dockerZoneSteps, firewalldChains, rangeSteps } from './firewalld-steps.ts';
import { networkDrops } from './network-drops.ts';
import {
  blockingRules,
  crossingDrops,
  deliberateDrops,
  FORWARDING_HOOKS,
  isSingledOut,
  type Sample,
  type ScopedDrop,
} from './peer-drops.ts';
import { rangesInRules, samplePeers, sourcesInUse } from './sample-peers.ts';
import { ACCEPTED_MARKS, anyPodIn, containerIn, EXTERNAL_HOST } from './samples.ts';

/** This host's part of the shared network or of a named one. */
interface LocalPart {
  readonly subnet: Cidr;
  readonly bridge: string;
  /** The named network; left out for the shared one. */
  readonly named?: FirewallNetwork;
  /** The parts of the peers, and the interfaces that lead there. */
  readonly peers: readonly Pick<PeerSource, 'subnet' | 'iface'>[];
}

/** The problems that foreign rules cause in one address family, each rule once. None on a host without containers. */
export function foreignDrops(
  rules: Ruleset,
  config: FirewallConfig,
  family: FirewallFamily,
  podBridge?: string,
): readonly Problem[] {
  // Leaves out Docker's own table, whose drops are reported as a separate problem.
  const others = { ...rules, nftables: rules.nftables.filter(({ table }) => table !== DOCKER_TABLE) };
  const namedRanges = rangesInRules(others);
  const parts = localParts(config, family).map((part) => ({
    ...part,
    drops: dropsOf(others, part, namedRanges, part.bridge === podBridge),
  }));
  const deliberate = deliberateDrops(parts.flatMap(({ drops }) => drops));

  const blocked = parts.flatMap((part) => {
    const drop = part.drops.find(({ scope, isCertain }) => scope === 'all' && isCertain);
    return drop === undefined ? [] : { ...part, rule: drop.rule };
  });
  const detour = podBridge === undefined ? null : findBlockedDetour(rules, config, family, podBridge);
  const errors = [...groupBy(blocked, ({ rule }) => rule)].map(([rule, same]) =>
    problem('forwarding-blocked', {
      rule,
      subnets: same.map(({ named, subnet }) => named?.range ?? subnet),
      ranges: same.map(({ named }) => named?.range ?? family.network),
      firewalld: isFirewalldRule(rule) ? firewalldSteps(rules, config, same) : null,
      detour: same.some((part) => part.bridge === podBridge) ? detour : null,
    }),
  );
  const faults = errors.length > 0 ? errors : lesserFaults(others, config, family, podBridge, detour);
  return [...faults, ...deliberate];
}

/** The warnings for a host whose containers reach those of its peers. */
function lesserFaults(
  rules: Ruleset,
  config: FirewallConfig,
  family: FirewallFamily,
  podBridge: string | undefined,
  detour: BlockedDetour | null,
): readonly Problem[] {
  if (rules.unreadable !== undefined)
    return [
      problem('firewall-unreadable', {
        reason: rules.unreadable,
        hasNftCrashed: rules.hasNftCrashed === true,
      }),
    ];
  const outdated = outdatedPolicy(rules, config, family);
  if (outdated.length > 0) return outdated;
  const ofSource = blockedSource(rules, family, podBridge);
  if (ofSource !== null) return [ofSource];

  const ofPods = detour === null ? [] : [problem('pod-exemption-blocked', detour)];
  const member = podBridge === undefined ? null : findBlockedMember(rules, family, podBridge);
  const ofMembers = member === null ? [] : [problem('pod-members-blocked', member)];
  return [...leftoverPolicy(rules, config, family), ...ofPods, ...ofMembers];
}

/** The warning about the first allowed source whose packets are dropped. */
function blockedSource(rules: Ruleset, family: FirewallFamily, podBridge?: string): Problem | null {
  const { subnet, bridge, allowedSources = [] } = family;
  if (bridge === undefined) return null;

  const dst = bridge === podBridge ? anyPodIn(subnet) : containerIn(subnet);
  for (const range of allowedSources) {
    // The interface is not known, so only rules that drop on every interface count.
    const request: Sample = { src: cidrLast(range), dst, in: null, out: bridge, state: 'new' };
    const [rule] = blockingRules(rules, FORWARDING_HOOKS, request);
    if (rule !== undefined) return problem('allowed-source-blocked', { rule, range, subnet });

    // Check the reply too if the kernel lacks the iptables extensions, because tsflannel then has no iptables rule that
    // accepts replies.
    const reply: Sample = { src: dst, dst: request.src, in: bridge, out: null, state: 'established' };
    const [replyRule] = rules.lacks === 'modules' ? blockingRules(rules, FORWARDING_HOOKS, reply) : [];
    if (replyRule !== undefined)
      return problem('allowed-source-blocked', { rule: replyRule, range, subnet, isReply: true });
  }
  return null;
}

/**
 * Reports that firewalld rejects packets from the uplink to containers. The check needs neither a peer nor a tsflannel
 * bridge. For Docker it reports nothing while Docker's zone is not in use, because the fix is a policy for that zone,
 * and firewalld does not start with a policy for a missing zone.
 */
export function missingFirewalldPolicy(
  rules: Ruleset,
  config: FirewallConfig,
  { network, subnet }: FirewallFamily,
  runtime: RuntimeName,
): readonly Problem[] {
  const nftables = firewalldChains(rules);
  const bridge = runtime === 'Docker' ? dockerZoneBridges(nftables)[0] : NETWORK_DEVICE;
  if (bridge === undefined) return [];
  const addresses = { src: cidrLast(subnet), dst: containerIn(subnet) };
  const sample: Sample = { ...addresses, in: firstUplink(config), out: bridge, state: 'new' };
  const [rule] = blockingRules({ iptables: [], nftables }, ['forward'], sample);
  if (rule === undefined) return [];
  const firewalld = runtime === 'Docker' ? dockerZoneSteps(nftables, []) : rangeSteps(nftables, config);
  return [problem('forwarding-blocked', { rule, subnets: [subnet], ranges: [network], firewalld })];
}

/**
 * The drops of requests and replies between a container of this part and containers of a few peers, plus any
 * drops that together block all connections (total-block.ts).
 */
function dropsOf(
  rules: Ruleset,
  part: LocalPart,
  namedRanges: ReadonlySet<string>,
  hasPods: boolean,
): readonly ScopedDrop[] {
  const addressIn = hasPods ? anyPodIn : containerIn;
  const mark = hasPods ? { unsetMark: ACCEPTED_MARKS } : part.named && { mark: MARKS.sameNetwork.value };
  const examine = cached(({ subnet, iface }: LocalPart['peers'][number]) => {
    const crossing = {
      ...mark,
      src: addressIn(part.subnet),
      dst: addressIn(subnet),
      in: part.bridge,
      out: iface,
    };
    return [crossing, crossingDrops(rules, crossing, ['new', 'established'])] as const;
  });

  const peers = samplePeers(part.peers, namedRanges, (peer) => isSingledOut(examine(peer)[1]));
  const local = { subnet: part.subnet, iface: part.bridge };
  return networkDrops(rules, new Map(peers.map(examine)), local, part.peers, mark);
}

/** The parts that have a bridge. A firewall such as firewalld accepts nothing for a bridge before Docker has created it. */
function localParts(config: FirewallConfig, family: FirewallFamily): readonly LocalPart[] {
  const { subnet, bridge, named: { local = [], holders = [] } = {} } = family;
  const bridges = new Set(config.engine?.networks.map(({ device }) => device));
  const bySlot = sourcesInUse(holders, config).toSorted((a, b) => a.slot - b.slot);
  const namedPart = (named: FirewallNetwork): LocalPart => {
    const peers = bySlot.flatMap(({ slot, iface }) => {
      const slice = sliceOf(named.range, slot);
      return slice === null ? [] : { subnet: slice, iface };
    });
    return { subnet: named.slice, bridge: named.bridge, named, peers };
  };
  return [
    ...(bridge === undefined
      ? []
      : [{ subnet, bridge, peers: sourcesInUse(peerSources(config, family), config) }]),
    ...local.filter((named) => bridges.has(named.bridge)).map(namedPart),
  ];
}

function firewalldSteps(
  rules: Ruleset,
  config: FirewallConfig,
  blocked: readonly LocalPart[],
): FirewalldSteps | null {
  const chains = firewalldChains(rules);
  const zone = dockerZoneBridges(chains);
  const outside = blocked.filter(({ bridge }) => !zone.includes(bridge));
  const areOfDocker = zone.length > 0 && outside.every(({ named }) => named?.internal);
  if (!areOfDocker) return rangeSteps(chains, config);
  const missingBridges = outside.map(({ bridge }) => bridge);
  return dockerZoneSteps(chains, missingBridges);
}

/**
 * The warning that tsflannel's firewalld policy, which lists addresses, lacks newer senders such as a new
 * host on the LAN.
 */
function outdatedPolicy(rules: Ruleset, config: FirewallConfig, family: FirewallFamily): readonly Problem[] {
  // If the bridge is still on a former (draining) subnet, its name is unknown. Assume NETWORK_DEVICE then, because the
  // policy treats all bridges alike.
  const bridge = family.bridge ?? (family.draining === undefined ? undefined : NETWORK_DEVICE);
  const nftables = firewalldChains(rules);
  if (bridge === undefined || nftables.length === 0) return [];
  const steps = rangeSteps(nftables, { ...config, families: [family] });
  if (steps === null || steps.isNew) return [];
  const version = cidrFamily(family.subnet);
  const uplink = firstUplink(config);
  const isRejected = ({ from, to }: Flow): boolean => {
    const subnet = containerSubnets(family).find((own) => cidrCovers(to ?? from, own));
    if (subnet === undefined) return false;
    const way =
      to === null
        ? { src: containerIn(subnet), dst: EXTERNAL_HOST[version], in: bridge, out: uplink }
        : { src: cidrLast(from), dst: containerIn(subnet), in: uplink, out: bridge };
    return blockingRules({ iptables: [], nftables }, ['forward'], { ...way, state: 'new' }).length > 0;
  };
  const flows = steps.flows.filter(isRejected);
  return flows.length === 0 ? [] : [problem('firewalld-policy-outdated', { ...steps, flows })];
}

/**
 * The warning about a leftover FORWARD policy of DROP. Docker's iptables backend sets that policy when it turns
 * forwarding on, and adds accept rules for its containers. After a switch to the nftables backend the policy stays, but
 * the accept rules are gone.
 */
function leftoverPolicy(rules: Ruleset, config: FirewallConfig, family: FirewallFamily): readonly Problem[] {
  const outbound = localParts(config, family).find(({ named }) => named?.internal !== true);
  if (outbound === undefined || config.engine?.firewallBackend !== 'nftables') return [];

  const version = cidrFamily(family.subnet);
  const addresses = { src: containerIn(outbound.subnet), dst: EXTERNAL_HOST[version] };
  const sample: Sample = { ...addresses, in: outbound.bridge, out: firstUplink(config), state: 'new' };
  const [rule] = blockingRules(rules, FORWARDING_HOOKS, sample);
  return rule?.endsWith(' -P FORWARD DROP')
    ? [problem('forward-policy-drops', { tool: IPTABLES[version] })]
    : [];
}
