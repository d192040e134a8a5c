/**
 * Our part of iptables' `filter` table, and the lines for iptables-restore that repair or remove that part. We own the
 * chain TSFLANNEL-FORWARD and the jump to it at the head of DOCKER-USER. Where they are missing, we also add
 * DOCKER-USER itself and the jump to it from FORWARD. pod-chain.ts and routing-filter.ts have the rules at the end of
 * FORWARD. Pure.
 */

import { BRIDGE_PREFIX } from '../../../../cluster/state/networks/named-network.ts';
import type { BridgeRange } from '../../../../lib/net/bridges.ts';
import { type Cidr, cidrFamily, cidrLength, cidrsOverlap, hostCidr } from '../../../../lib/net/cidr.ts';
import { commonPrefix, mergeCidrs } from '../../../../lib/net/cidr-set.ts';
import { iptablesName } from '../../../../linux/firewall/interface-names.ts';
import {
  afterChanges,
  type ChainTable,
  fill,
  jumpFirst,
  jumpsTo,
  quickPrefixes,
  rulesOf,
  withdraw,
} from '../../../../linux/firewall/iptables/iptables-text.ts';
import { hasDockerRules } from '../../../../linux/firewall/iptables/iptables-variant.ts';
import { MARKS, markMatch } from '../../../../linux/firewall/marks.ts';
import { containerSubnets, type FirewallFamily, familyOf, memberAddresses } from '../config.ts';
import { repairTransit } from './iptables-transit.ts';
import { DOCKER_USER, POD_CHAIN, type PodChain } from './pod-chain.ts';
import { repairPodRules } from './pod-detour.ts';
import { type RoutingRules, repairRouting } from './routing-filter.ts';

/** The name of our chain in the `filter` table of iptables and ip6tables. */
export const FORWARD_CHAIN = 'TSFLANNEL-FORWARD';

const USER_JUMP = `FORWARD -j ${DOCKER_USER}`;
/** Matches the rules that any version of Docker adds to the FORWARD chain. */
const DOCKER_RULE = / -j DOCKER(?!-USER$)| (-[io] docker0|--match-set docker-)/;

/** What iptables' `filter` table was like before our first change. `restoreFound` brings that state back. */
export interface FilterFound {
  readonly dockerUserMissing: boolean;
  readonly userJumpMissing: boolean;
  /** True if `down` or an earlier version has set the policy of FORWARD to DROP, and that is still to be undone. */
  readonly forwardPolicyAccept: boolean;
}

/** The record of a table that we have not changed. */
export const NOTHING_MISSING: FilterFound = {
  dockerUserMissing: false,
  userJumpMissing: false,
  forwardPolicyAccept: false,
};

export interface FilterWanted {
  /** The rules of our chain; null if there is to be no such chain. */
  readonly rules: readonly string[] | null;
  /** The chain for pods; null or left out if there is to be no such chain. */
  readonly pods?: PodChain | null;
  /** The rules of the routing filter; null if there is to be none. */
  readonly routing: RoutingRules | null;
  readonly transit?: FirewallFamily['transit'];
}

/**
 * The rules of TSFLANNEL-FORWARD, spelled as iptables prints them. They accept traffic within the container networks, and
 * direct connections from the allowed sources and the members. Published ports and outbound connections are left to the
 * administrator's rules in DOCKER-USER and to Docker's, as on any Docker network. A subnet with `pods` is left to
 * TSFLANNEL-PODS.
 */
export function forwardChainRules(
  family: FirewallFamily,
  former: readonly Cidr[] = [],
  pods: readonly BridgeRange[] = [],
): readonly string[] {
  const leftToPods = subnetsWith(pods, family);
  const subnets = containerSubnets(family).filter((subnet) => !leftToPods.includes(subnet));
  return [
    ...withinNetwork(family, subnets),
    ...namedNetworks(family),
    ...shortcutErrors(family),
    ...relayedPackets(family),
    ...withFormerSubnets(subnets, former),
    ...leftToPods.flatMap((subnet) => [`-s ${subnet} -j RETURN`, `-d ${subnet} -j RETURN`]),
    ...directConnections(family, subnets, former),
  ].map((rule) => `-A ${FORWARD_CHAIN} ${rule}`);
}

/**
 * The chain TSFLANNEL-PODS, which has the accepts of TSFLANNEL-FORWARD for the subnets with `pods`. Null on a
 * host without pods.
 */
export function podChain(
  family: FirewallFamily,
  former: readonly Cidr[],
  pods: readonly BridgeRange[],
): PodChain | null {
  const subnets = subnetsWith(pods, family);
  if (subnets.length === 0) return null;
  const ipv6Bridges = pods
    .filter(({ range }) => cidrFamily(range) === 6)
    .map(({ bridge }) => iptablesName(bridge));
  const rules = [
    ...withinNetwork(family, subnets),
    ...withFormerSubnets(subnets, former),
    // With br_netfilter, neighbour discovery between pods passes FORWARD too.
    ...ipv6Bridges.map((bridge) => `-i ${bridge} -o ${bridge} -p ipv6-icmp -j ACCEPT`),
    ...directConnections(family, subnets, former),
  ].map((rule) => `-A ${POD_CHAIN} ${rule}`);
  return { rules, ranges: [family.network, ...former], bridges: pods.map(({ bridge }) => bridge) };
}

function subnetsWith(pods: readonly BridgeRange[], family: FirewallFamily): readonly Cidr[] {
  return containerSubnets(family).filter((subnet) => pods.some(({ range }) => cidrsOverlap(range, subnet)));
}

function withinNetwork({ network }: FirewallFamily, subnets: readonly Cidr[]): readonly string[] {
  return subnets
    .flatMap(quickPrefixes)
    .flatMap((own) => [`-s ${own} -d ${network} -j ACCEPT`, `-s ${network} -d ${own} -j ACCEPT`]);
}

function withFormerSubnets(subnets: readonly Cidr[], former: readonly Cidr[]): readonly string[] {
  const rules = subnets.flatMap((subnet) =>
    former.flatMap((other) => [`-s ${subnet} -d ${other} -j ACCEPT`, `-s ${other} -d ${subnet} -j ACCEPT`]),
  );
  return [...new Set(rules)];
}

/**
 * Accepts connections without NAT from the allowed sources and the members. Only the rules for members grow with the
 * cluster, so they come last, behind a RETURN.
 */
function directConnections(
  family: FirewallFamily,
  subnets: readonly Cidr[],
  former: readonly Cidr[],
): readonly string[] {
  const { network, allowedSources = [] } = family;
  const local = commonPrefix(subnets);
  return [
    '-m conntrack --ctstate DNAT -j RETURN',
    ...subnets.flatMap((subnet) => [
      `-s ${subnet} -m conntrack --ctstate RELATED,ESTABLISHED --ctorigdst ${subnet} -j ACCEPT`,
      // The ICMP errors of routers.
      `-d ${subnet} -m conntrack --ctstate RELATED --ctorigdst ${network} -j ACCEPT`,
    ]),
    // The inbound rule ignores the conntrack state: a host that forwards packets to a peer may never see the replies.
    ...allowedSources.flatMap((source) =>
      [network, ...former].flatMap((part) => [
        `-s ${source} -d ${part} -j ACCEPT`,
        `-s ${part} -d ${source} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT`,
      ]),
    ),
    ...(local === undefined || cidrLength(local) === 0
      ? []
      : [`-m conntrack ! --ctorigdst ${local} -j RETURN`]),
    ...subnets.flatMap((subnet) =>
      memberAddresses(family).map((member) => `-s ${hostCidr(member)} -d ${subnet} -j ACCEPT`),
    ),
  ];
}

/**
 * Accepts the packets of named networks that the isolation table has checked and marked. The rules do not rely on the
 * mark alone, because another program's mark may contain the same bit.
 */
function namedNetworks({ named }: FirewallFamily): readonly string[] {
  const ranges = mergeCidrs(named?.local.map(({ range }) => range) ?? []);
  if (ranges.length === 0) return [];
  const isMarked = markMatch(MARKS.sameNetwork);
  return [
    ...ranges.map((range) => `-s ${range} -d ${range} ${isMarked} -j ACCEPT`),
    `-o ${BRIDGE_PREFIX}+ -p icmp -m conntrack --ctstate RELATED ${isMarked} -j ACCEPT`,
  ];
}

/** Accepts the ICMP errors that the shortcut has marked. They are related to a connection that has no conntrack entry. */
function shortcutErrors(family: FirewallFamily): readonly string[] {
  const rule = `-p icmp -m conntrack --ctstate INVALID ${markMatch(MARKS.shortcutError)} -j ACCEPT`;
  return familyOf(family) === 4 ? [rule] : [];
}

/** Accepts the WireGuard packets that the relay table has readdressed. */
function relayedPackets({ relay, base }: FirewallFamily): readonly string[] {
  if (relay?.isOffered !== true) return [];
  const ports = `--sport ${relay.listenPort} --dport ${relay.listenPort}`;
  return [`-p udp -m udp ${ports} -m conntrack --ctstate DNAT --ctorigdst ${base} -j ACCEPT`];
}

/** Whether FORWARD leads to Docker's chains. After a flush it does not, even if the chains are still there. */
export function jumpsToDocker(table: ChainTable): boolean {
  return rulesOf(table, 'FORWARD').some((rule) => / -j DOCKER(?!-USER$)/.test(rule));
}

/** The bridges of Docker networks in gateway mode `nat-unprotected`, which accept any sender on any port. */
export function unprotectedBridges(table: ChainTable): readonly string[] {
  return rulesOf(table, 'DOCKER').flatMap(
    (rule) => /^-A DOCKER ! -i (\S+) -o \1 -j ACCEPT$/.exec(rule)?.[1] ?? [],
  );
}

/** Updates `before`, the record of the `filter` table's original state, with the changes that the next repair will make. */
export function updateFound(table: ChainTable, wanted: FilterWanted, before: FilterFound): FilterFound {
  const accepts = wanted.rules !== null;
  return {
    dockerUserMissing: before.dockerUserMissing || (accepts && !table.has(DOCKER_USER)),
    userJumpMissing: before.userJumpMissing || (accepts && !hasUserJump(table)),
    forwardPolicyAccept: before.forwardPolicyAccept && dropsByPolicy(table),
  };
}

/** The lines between `*filter` and `COMMIT` that bring our part of the table to `wanted`; none if it is right. */
export function repair(
  table: ChainTable,
  wanted: FilterWanted,
  found: FilterFound = NOTHING_MISSING,
): readonly string[] {
  const accepts =
    wanted.rules === null ? withdraw(table, DOCKER_USER, FORWARD_CHAIN) : repairAccepts(table, wanted.rules);
  const earlier = [...repairTransit(table, wanted.transit), ...accepts];
  return [
    ...earlier,
    ...repairPodRules(afterChanges(table, earlier), wanted.pods ?? null),
    ...repairRouting(table, wanted.routing),
    ...restorePolicy(table, found),
  ];
}

/**
 * Lines that reset the policy of FORWARD to ACCEPT if tsflannel has set it to DROP. The routing filter takes over in
 * the same transaction.
 */
function restorePolicy(table: ChainTable, { forwardPolicyAccept }: FilterFound): readonly string[] {
  return forwardPolicyAccept && dropsByPolicy(table) ? ['-P FORWARD ACCEPT'] : [];
}

/** Lines that give our chain these rules and lead forwarded packets to it. */
export function repairAccepts(table: ChainTable, rules: readonly string[]): readonly string[] {
  return [
    ...fill(table, FORWARD_CHAIN, rules),
    // Creates DOCKER-USER with -N, because declaring the chain would flush rules added since the table was read.
    ...(table.has(DOCKER_USER) ? [] : [`-N ${DOCKER_USER}`]),
    ...jumpFirst(table, DOCKER_USER, FORWARD_CHAIN),
    ...userJump(table),
  ];
}

/** Lines that put FORWARD's jump to DOCKER-USER before Docker's rules. Foreign rules may come before the jump. */
function userJump(table: ChainTable): readonly string[] {
  const rules = rulesOf(table, 'FORWARD');
  const at = rules.indexOf(`-A ${USER_JUMP}`);
  const engineAt = rules.findIndex((rule) => DOCKER_RULE.test(rule));
  if (at < 0 || (engineAt >= 0 && engineAt < at)) return userJumpAt(table, 0);
  return hasDockerRules(table) ? withoutExtraJumps(table) : [];
}

/**
 * Lines that leave only FORWARD's first jump to DOCKER-USER. Docker moves that jump by deleting and inserting it, and a
 * repair by tsflannel between those two steps adds a second one.
 */
function withoutExtraJumps(table: ChainTable): readonly string[] {
  if (jumpsTo(table, 'FORWARD', DOCKER_USER).length < 2) return [];
  return userJumpAt(table, rulesOf(table, 'FORWARD').indexOf(`-A ${USER_JUMP}`));
}

/** Lines that replace FORWARD's jumps to DOCKER-USER by one at this index. */
function userJumpAt(table: ChainTable, index: number): readonly string[] {
  const deletions = jumpsTo(table, 'FORWARD', DOCKER_USER).map(() => `-D ${USER_JUMP}`);
  return [...deletions, `-I FORWARD ${index + 1} -j ${DOCKER_USER}`];
}

/**
 * The restriction on IP forwarding that stays after our other rules are removed: the routing filter, or the policy of
 * DROP that Docker would have set. Null if forwarding is off again, or if tsflannel did not turn it on.
 */
export type Restriction = RoutingRules | 'policy' | null;

/**
 * The iptables-restore lines that remove our rules, except for `restriction`, and restore the original state, `found`.
 * DOCKER-USER stays if Docker has started since.
 */
export function restoreFound(
  table: ChainTable,
  found: FilterFound,
  restriction: Restriction,
): readonly string[] {
  const lines =
    restriction === 'policy'
      ? [
          ...repair(table, { rules: null, routing: null }),
          ...(dropsByPolicy(table) ? [] : ['-P FORWARD DROP']),
        ]
      : [...repair(table, { rules: null, routing: restriction }, found)];
  if (hasDockerRules(table)) return [...lines, ...withoutExtraJumps(table)];
  const removesJump = found.userJumpMissing && hasUserJump(table);
  if (removesJump) lines.push(`-D ${USER_JUMP}`);
  if (found.dockerUserMissing && table.has(DOCKER_USER) && isUnused(table, removesJump))
    lines.push(`-X ${DOCKER_USER}`);
  return lines;
}

/** The `FilterFound` to keep after `restoreFound` has run. It records whether tsflannel has left a policy of DROP. */
export function foundAfterRemoval(
  table: ChainTable,
  found: FilterFound,
  restriction: Restriction,
): FilterFound {
  const isOurs = found.forwardPolicyAccept || !dropsByPolicy(table);
  return { ...found, forwardPolicyAccept: restriction === 'policy' && isOurs };
}

/** Whether DOCKER-USER can be deleted: it holds only our rule, and only the jump that we are removing leads to it. */
function isUnused(table: ChainTable, removesJump: boolean): boolean {
  if (rulesOf(table, DOCKER_USER).length > jumpsTo(table, DOCKER_USER, FORWARD_CHAIN).length) return false;
  const references = [...table.values()]
    .flatMap(({ rules }) => rules)
    .filter((rule) => new RegExp(`-[jg] ${DOCKER_USER}$`).test(rule));
  return references.length === (removesJump ? 1 : 0);
}

function hasUserJump(table: ChainTable): boolean {
  return rulesOf(table, 'FORWARD').includes(`-A ${USER_JUMP}`);
}

/** Whether the policy of FORWARD drops each packet that no rule accepts. */
function dropsByPolicy(table: ChainTable): boolean {
  return table.get('FORWARD')?.policy === 'DROP';
}
