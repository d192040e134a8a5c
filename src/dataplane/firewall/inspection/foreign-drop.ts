/**
 * Finds rules of other programs that drop the traffic of this host's containers: rules of firewalld, of an administrator's
 * nftables table, or of the other variant of iptables. Our accepts cannot override them, so they are reported as problems.
 * Only a certain drop is an error, never a rule that is not understood.
 */

import { problem } from '../../../api/problems/catalogue.ts';
import { type FirewalldSteps, type Flow, isFirewalldRule } from '../../../api/problems/firewalld.ts';
import type { Problem } from '../../../api/status.ts';
import { sliceOf } from '../../../cluster/state/networks/named-network.ts';
import { groupBy } from '../../../lib/group-by.ts';
import { type Cidr, cidrCovers, cidrFamily, cidrLast } from '../../../lib/net/cidr.ts';
import type { Family } from '../../../lib/net/ip.ts';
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
import { DOCKER_TABLE } from './docker-nftables.ts';
import { evaluatePacket, type Ruleset } from './evaluator.ts';
import { dockerZoneBridges, dockerZoneSteps, firewalldChains, rangeSteps } from './firewalld-steps.ts';
import type { Packet } from './packet-match.ts';
import { rangesInRules, samplePeers, sourcesInUse } from './sample-peers.ts';
import { ACCEPTED_MARKS, anyPodIn, containerIn, EXTERNAL_HOST } from './samples.ts';

/** A packet, which is the first of a ping unless it says otherwise. */
type Sample = Pick<Packet, 'src' | 'dst' | 'in' | 'out'> & Partial<Packet>;

/** This host's part of the shared network or of a named one. */
interface LocalPart {
  readonly subnet: Cidr;
  readonly bridge: string;
  /** Left out for the shared network. */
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
  const { subnet, bridge, allowedSources = [] } = family;
  const version = cidrFamily(subnet);
  // Leaves out Docker's own table, whose drops are reported as a separate problem.
  const others = { ...rules, nftables: rules.nftables.filter(({ table }) => table !== DOCKER_TABLE) };
  const dropped = (packet: Sample): string | null => {
    const { verdict, rule } = evaluatePacket(others, ['prerouting', 'forward', 'postrouting'], {
      ...ping(version),
      ...packet,
    });
    return verdict === 'drop' ? rule : null;
  };
  const parts = localParts(config, family);
  const namedRanges = rangesInRules(others);
  const blocked = parts.flatMap((part) => {
    for (const packet of samplesOf(part, namedRanges, part.bridge === podBridge)) {
      const rule = dropped(packet);
      if (rule !== null) return { ...part, rule };
    }
    return [];
  });
  const detour = podBridge === undefined ? null : findBlockedDetour(rules, config, family, podBridge);
  if (blocked.length > 0)
    return [...groupBy(blocked, ({ rule }) => rule)].map(([rule, same]) =>
      problem('forwarding-blocked', {
        rule,
        subnets: same.map(({ named, subnet }) => named?.range ?? subnet),
        ranges: same.map(({ named }) => named?.range ?? family.network),
        firewalld: isFirewalldRule(rule) ? firewalldSteps(rules, config, same) : null,
        detour: same.some((part) => part.bridge === podBridge) ? detour : null,
      }),
    );
  if (rules.unreadable !== undefined) return [problem('firewall-unreadable', { reason: rules.unreadable })];
  const outdated = outdatedPolicy(rules, config, family);
  if (outdated.length > 0) return outdated;
  for (const range of bridge === undefined ? [] : allowedSources) {
    // The interface is not known, so only rules that drop on every interface count.
    const dst = bridge === podBridge ? anyPodIn(subnet) : containerIn(subnet);
    const request = { src: cidrLast(range), dst, in: null, out: bridge ?? null };
    const rule = dropped(request);
    if (rule !== null) return [problem('allowed-source-blocked', { rule, range, subnet })];

    // Without the modules, tsflannel has no accept in iptables for the replies.
    const reply = { src: dst, dst: request.src, in: request.out, out: null, state: 'established' } as const;
    const replyRule = rules.lacks === 'modules' ? dropped(reply) : null;
    if (replyRule !== null)
      return [problem('allowed-source-blocked', { rule: replyRule, range, subnet, isReply: true })];
  }
  const warnings = detour === null ? [] : [problem('pod-exemption-blocked', detour)];
  const outbound = parts.find(({ named }) => named?.internal !== true);
  if (outbound === undefined || config.engine?.firewallBackend !== 'nftables') return warnings;
  const src = containerIn(outbound.subnet);
  const rule = dropped({ src, dst: EXTERNAL_HOST[version], in: outbound.bridge, out: firstUplink(config) });
  return rule?.endsWith(' -P FORWARD DROP') ? [leftoverPolicyProblem(version), ...warnings] : warnings;
}

/**
 * The problem that firewalld rejects packets from the uplink to containers, which needs neither a peer nor a tsflannel
 * bridge. None for Docker while its zone is not in use: firewalld does not start with a policy for a missing zone.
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
  const packet = { ...ping(cidrFamily(subnet)), ...addresses, in: firstUplink(config), out: bridge };
  const { verdict, rule } = evaluatePacket({ iptables: [], nftables }, ['forward'], packet);
  if (verdict !== 'drop' || rule === null) return [];
  const firewalld = runtime === 'Docker' ? dockerZoneSteps(nftables, []) : rangeSteps(nftables, config);
  return [problem('forwarding-blocked', { rule, subnets: [subnet], ranges: [network], firewalld })];
}

/** The pings in both directions between a container of this part and those of a few peers, and then their replies. */
function samplesOf(part: LocalPart, namedRanges: ReadonlySet<string>, hasPods: boolean): readonly Sample[] {
  const addressIn = hasPods ? anyPodIn : containerIn;
  const local = addressIn(part.subnet);
  const mark = hasPods ? { unsetMark: ACCEPTED_MARKS } : part.named && { mark: MARKS.sameNetwork.value };
  const requests = samplePeers(part.peers, namedRanges).flatMap(({ subnet, iface }) => [
    { ...mark, src: addressIn(subnet), dst: local, in: iface, out: part.bridge },
    { ...mark, src: local, dst: addressIn(subnet), in: part.bridge, out: iface },
  ]);
  return [...requests, ...requests.map((packet): Sample => ({ ...packet, state: 'established' }))];
}

function ping(family: Family): Pick<Packet, 'protocol' | 'port' | 'state'> {
  return { protocol: family === 4 ? 'icmp' : 'icmpv6', port: null, state: 'new' };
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

/** The warning about senders that came after the policy by address, such as a new host on the LAN. */
function outdatedPolicy(rules: Ruleset, config: FirewallConfig, family: FirewallFamily): readonly Problem[] {
  // A bridge that is still on a draining subnet is unknown, but the policy treats all bridges alike.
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
    return (
      evaluatePacket({ iptables: [], nftables }, ['forward'], { ...ping(version), ...way }).verdict === 'drop'
    );
  };
  const flows = steps.flows.filter(isRejected);
  return flows.length === 0 ? [] : [problem('firewalld-policy-outdated', { ...steps, flows })];
}

/**
 * The warning about a leftover FORWARD policy of DROP. Docker's iptables backend sets that policy when it turns
 * forwarding on, and adds accept rules for its containers. After a switch to the nftables backend the policy stays, but
 * the accept rules are gone.
 */
function leftoverPolicyProblem(family: Family): Problem {
  return problem('forward-policy-drops', { tool: IPTABLES[family] });
}
