/**
 * Finds the external clients that can reach the unpublished ports of this host's containers. The gateway filter lets
 * only these clients through to the containers of other hosts. Pure.
 *
 * Usually there are none. But where only Docker's iptables rules protect the containers, an accept rule of the
 * administrator may expose them, such as `-A FORWARD -i wg0 -j ACCEPT` before Docker 28. So each accept rule defines
 * a group of clients, and a sample connection of that group is evaluated against all rules, once for each source
 * range that the rules distinguish. A rule that cannot be evaluated admits nobody. If there are too many ranges, one
 * sample decides for the whole group.
 *
 * A router often has its firewall in nftables, and leaves iptables open. So native nftables chains count too.
 */
import { cidrCovers, parseCidr } from '../../../lib/net/cidr.ts';
import { ipFamily } from '../../../lib/net/ip.ts';
import { isMatchable } from '../../../linux/firewall/interface-names.ts';
import { type ChainTable, rulesOf } from '../../../linux/firewall/iptables/iptables-text.ts';
import { isOfIptables, type NftChain } from '../../../linux/firewall/nft/nft-chains.ts';
import { DEFAULT_DEVICE } from '../../../runtime/names.ts';
import { isContainerBridge } from '../rules/common/bridged-frames.ts';
import { type FirewallConfig, type FirewallFamily, familyOf } from '../rules/config.ts';
import { dropsDirectAccess } from '../rules/foreign/docker-needs.ts';
import type { Condition } from '../rules/foreign/foreign-rule.ts';
import type { KernelRules, VariantTables } from '../rules/foreign/kernel-rules.ts';
import { jumpsToDocker } from '../rules/iptables/iptables-filter.ts';
import type { Clients } from '../rules/main/gateway-filter.ts';
import type { TableNeeds } from '../rules/main/main-table.ts';
import { iptablesBase, nftBases } from './base-chains.ts';
import {
  type ClientRules,
  clientRules,
  drops,
  isClientField,
  namedSources,
  namesSample,
} from './client-rules.ts';
import type { SeenRules } from './docker-rules.ts';
import type { Hook } from './evaluator.ts';
import { parseBounds } from './listed-sources.ts';
import { namesProtocol, type Packet, parsePorts, type RoutedPacket } from './packet-match.ts';
import { ACCEPTED_MARKS, anyPodIn, EXTERNAL_HOST } from './samples.ts';
import { admittedSources, type Range } from './source-ranges.ts';

/** The most groups of clients that are examined. Further ones need `AllowedSources`. */
export const CLIENT_GROUPS_MAX = 256;
/** The most ranges of sources that are examined in all groups together. Each may become a rule. */
export const DIVIDED_RANGES_MAX = 1_024;
/** The most chains that the search for accepts enters. */
const VISITS_MAX = 4_096;

const HOOKS: readonly Hook[] = ['prerouting', 'forward'];
const ANYBODY: Clients = {};
/** Tailscale accepts the clients of a subnet router by a mark, which it sets for all packets of its interface. */
const TAILSCALE_MARKING = /^(-A ts-forward -i \S+) -j MARK .*/;
/** An interface and a port that no rule names. */
const OTHER_INTERFACE = '?';
const OTHER_PORT = 9;
const PROTOCOLS: readonly Packet['protocol'][] = ['tcp', 'udp', 'icmp', 'icmpv6'];

export interface ClientFacts {
  readonly config: FirewallConfig;
  readonly family: FirewallFamily;
  readonly rules: KernelRules;
  /** Where Docker has had rules since it started. */
  readonly seen: SeenRules | null;
  readonly ingress: Pick<TableNeeds, 'filterSubnet' | 'openBridges'>;
  /** The chains of nftables. Null if nft has failed; left out if not read, see `needsNativeChains`. */
  readonly nativeChains?: readonly NftChain[] | null | undefined;
}

/** The groups of clients that reach this host's containers. Null if anybody does. */
export function admittedClients(facts: ClientFacts): readonly Clients[] | null {
  if (facts.ingress.filterSubnet || !dependsOnIptables(facts)) return [];
  return admittedByRules(facts);
}

function admittedByRules(facts: ClientFacts): readonly Clients[] | null {
  const { config, family, rules, nativeChains = [] } = facts;
  if (nativeChains === null) return [];

  const toContainer: RoutedPacket = {
    src: EXTERNAL_HOST[familyOf(family)],
    dst: anyPodIn(family.subnet),
    in: OTHER_INTERFACE,
    out: family.bridge ?? DEFAULT_DEVICE,
    protocol: 'tcp',
    port: OTHER_PORT,
    state: 'new',
    isForHost: false,
    unsetMark: ACCEPTED_MARKS,
  };
  const raw = withoutOwnRules(rawWithContainer(facts, toContainer));
  const inRaw = clientRules(iptablesBase('raw', raw, 'PREROUTING'), toContainer);
  if (dropsDirectAccess(config.engine, rules.tables) && !maySkipLastRule(inRaw)) return [];

  const filter = withoutOwnRules(withTailscaleAccept(rules.tables.filter));
  const nftables = nativeChains.filter((chain) => !isListedByIptables(chain, rules.tables));
  const further = [
    iptablesBase('filter', filter, 'FORWARD'),
    ...HOOKS.flatMap((hook) => nftBases(nftables, hook, familyOf(family))),
  ];
  return admittedBy([inRaw, ...further.map((base) => clientRules(base, toContainer))], toContainer, config);
}

function admittedBy(
  bases: readonly ClientRules[],
  toContainer: RoutedPacket,
  config: FirewallConfig,
): readonly Clients[] | null {
  const isAdmitted = (clients: Clients): boolean => {
    const packet = sampleOf(clients, toContainer);
    return packet !== null && !bases.some((base) => drops(base, packet));
  };
  if (isAdmitted(ANYBODY)) return null;

  // Narrow the groups by each base chain in turn: a client has to pass all of them, and each may match on a different
  // property, such as the interface or the port.
  let groups: readonly Clients[] = [ANYBODY];
  for (const base of bases) groups = withAccepted(groups, base, toContainer, config);

  let examinedRanges = 0;
  const admittedParts = (clients: Clients): readonly Clients[] => {
    const packet = sampleOf(clients, toContainer);
    if (packet === null) return [];
    if (examinedRanges >= DIVIDED_RANGES_MAX) return [clients].filter(isAdmitted);

    const namedIn = (whole: Range): Iterable<Range> => namedSources(bases, packet, whole);
    const sources = admittedSources(clients.src, ipFamily(packet.dst), namedIn, (src) => {
      examinedRanges++;
      return isAdmitted({ ...clients, src });
    });
    return sources?.map((src) => ({ ...clients, src })) ?? [clients].filter(isAdmitted);
  };
  return [...new Map(groups.flatMap(admittedParts).map((part) => [keyOf(part), part])).values()];
}

function maySkipLastRule({ chains }: ClientRules): boolean {
  const skipping = ['accept', 'return', 'goto'];
  return chains.values().some((rules) => rules.some(({ whole }) => skipping.includes(whole.action.kind)));
}

/**
 * Whether only iptables decides who reaches the containers. False if nftables protects them, or if the iptables rules
 * are no guide: the host has no containers, or the filter table is unreadable or has lost Docker's rules.
 */
function dependsOnIptables({ config, family, rules, seen, ingress }: ClientFacts): boolean {
  const { tables, docker } = rules;
  const isClosedInNftables = docker !== null || ingress.openBridges.includes(family.bridge ?? DEFAULT_DEVICE);
  // Also true between a boot and Docker's start.
  const hasNoContainers = config.engine === null && family.bridge === undefined;
  const hasLostDockerRules = seen?.places.includes('filter') === true && !jumpsToDocker(tables.filter);
  const isUnreadable = tables.unreadable?.includes('filter') && !tables.nativeTables?.includes('filter');
  return !(isClosedInNftables || hasNoContainers || hasLostDockerRules || isUnreadable);
}

/**
 * Whether iptables-save lists this chain. A firewall translated from iptables keeps names such as `ip filter
 * FORWARD`, but only nft lists it.
 */
function isListedByIptables(chain: NftChain, { lacks, nativeTables = [] }: VariantTables): boolean {
  return isOfIptables(chain) && lacks !== 'program' && !nativeTables.includes(chain.table);
}

/** The table `raw` as it would be with a container at the packet's destination. */
function rawWithContainer({ config, rules: { tables } }: ClientFacts, { dst, out }: Packet): ChainTable {
  if (!dropsDirectAccess(config.engine, tables)) return tables.raw;
  const rules = [...rulesOf(tables.raw, 'PREROUTING'), `-A PREROUTING -d ${dst} ! -i ${out} -j DROP`];
  return new Map(tables.raw).set('PREROUTING', { policy: 'ACCEPT', rules });
}

/**
 * The table with an accept in place of the rule that sets Tailscale's mark, because the evaluator does not
 * follow marks.
 */
function withTailscaleAccept(filter: ChainTable): ChainTable {
  const chain = filter.get('ts-forward');
  if (chain === undefined) return filter;
  const rules = chain.rules.map((rule) => rule.replace(TAILSCALE_MARKING, '$1 -j ACCEPT'));
  return new Map(filter).set('ts-forward', { ...chain, rules });
}

/**
 * The table with tsflannel's chains emptied. Their accepts are for members and allowed sources, which the
 * gateway filter knows by itself.
 */
function withoutOwnRules(table: ChainTable): ChainTable {
  return new Map(
    [...table].map(([name, chain]) => [
      name,
      name.startsWith('TSFLANNEL-') ? { ...chain, rules: [] } : chain,
    ]),
  );
}

/** `groups`, plus each subgroup that is matched by an accept rule in the base chain or in a chain that it leads to. */
function withAccepted(
  groups: readonly Clients[],
  { base, chains }: ClientRules,
  toContainer: RoutedPacket,
  config: FirewallConfig,
): readonly Clients[] {
  const found = new Map(groups.map((clients) => [keyOf(clients), clients]));
  const visits = groups.map((clients) => ({ chain: base.name, clients }));

  for (const { chain, clients } of visits)
    for (const rule of chains.get(chain) ?? []) {
      const { conditions, action } = rule.whole;
      if (action.kind !== 'accept' && !('chain' in action && visits.length < VISITS_MAX)) continue;

      for (const part of narrowed(clients, conditions)) {
        if (found.size > CLIENT_GROUPS_MAX) return [...found.values()];

        // A group's sample may be a source that the rule excludes. `namesSample` ignores that, because such
        // sources are removed from the group later.
        const packet = sampleOf(part, toContainer);
        if (packet === null || !namesSample(rule, packet)) continue;
        if (isContainerBridge(config, part.in ?? OTHER_INTERFACE)) continue;

        if ('chain' in action && visits.length < VISITS_MAX)
          visits.push({ chain: action.chain, clients: part });
        if (action.kind === 'accept') found.set(keyOf(part), part);
      }
    }
  return [...found.values()];
}

/** The subgroups that a rule's conditions select. A list of ports gives one subgroup for each port. */
function narrowed(clients: Clients, conditions: readonly Condition[]): readonly Clients[] {
  let parts: readonly Clients[] = [clients];
  for (const { field, values, isNegated } of conditions) {
    if (!isClientField(field) || isNegated || values === null) continue;
    parts = parts.flatMap((part) =>
      isWithin(part[field], values) ? part : values.map((value) => ({ ...part, [field]: value })),
    );
  }
  return parts;
}

/** Whether a group's prefix is already narrower than a rule's. */
function isWithin(own: string | undefined, [value = '']: readonly string[]): boolean {
  const inner = parseCidr(own ?? '');
  const outer = parseCidr(value);
  return inner !== undefined && outer !== undefined && cidrCovers(outer, inner);
}

/** The first packet of one of the group's connections; null if the gateway filter could not match the group. */
function sampleOf(clients: Clients, toContainer: RoutedPacket): RoutedPacket | null {
  const iface = clients.in?.replace(/\*$/, OTHER_INTERFACE) ?? OTHER_INTERFACE;
  const src = clients.src === undefined ? toContainer.src : parseBounds(clients.src)?.[1];
  const protocol = PROTOCOLS.find((name) => namesProtocol(clients.protocol ?? 'tcp', name));
  const port = clients.port === undefined ? OTHER_PORT : parsePorts(clients.port)?.first;
  // Require tcp or udp by name with a port: an nft rule may match a port without a protocol, or list the protocol by
  // its number.
  if (clients.port !== undefined && clients.protocol !== 'tcp' && clients.protocol !== 'udp') return null;
  if (!isMatchable(iface) || src === undefined || protocol === undefined || port === undefined) return null;
  return { ...toContainer, in: iface, src, protocol, port };
}

function keyOf(clients: Clients): string {
  return [clients.in, clients.src, clients.protocol, clients.port].join(' ');
}
