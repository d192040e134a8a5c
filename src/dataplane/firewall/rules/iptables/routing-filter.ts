/**
 * The routing filter: two iptables chains that keep a host from becoming an open router when tsflannel turns
 * forwarding on. They drop connections between the host's LANs, and into Docker's bridges, because Docker sets
 * the FORWARD policy to DROP only if it turns forwarding on itself. Everything else passes, so Podman, libvirt and
 * VPNs need no extra rules.
 *
 * The filter is the last rule of FORWARD, because a drop in nftables would override the ACCEPT rules of Docker and of
 * the administrator. routing-table.ts has the filter of a host without iptables. Pure.
 */
import { iptablesName } from '../../../../linux/firewall/interface-names.ts';
import {
  asPrefix,
  type ChainTable,
  fill,
  jumpLast,
  withdraw,
} from '../../../../linux/firewall/iptables/iptables-text.ts';

/** The chain that FORWARD jumps to last. It also takes the rules of cni-accepts.ts. */
export const ROUTING_CHAIN = 'TSFLANNEL-ROUTING';
/** The chain for packets that come from a LAN. */
export const FROM_LAN_CHAIN = 'TSFLANNEL-FROM-LAN';

/**
 * The prefix of Docker's bridge names (`br-` and twelve hex digits). A rule with the prefix also matches bridges that
 * are created later.
 */
const DOCKER_PREFIX = 'br-';
/**
 * The usual name prefixes of network cards. Rules with them also match a card that is plugged in while no agent runs.
 */
const CARD_PREFIXES = ['eno', 'enp', 'ens', 'enx', 'eth', 'wl'];

/**
 * The conntrack matches for packets that pass unchecked. All of a client's packets are checked, because its connection may
 * have begun while the filter was missing.
 */
const ONLY_REPLIES = [
  '--ctstate ESTABLISHED --ctdir REPLY',
  '--ctstate RELATED,DNAT',
  '--ctstate ESTABLISHED --ctstatus EXPECTED',
];
const ALL_ESTABLISHED = ['--ctstate RELATED,ESTABLISHED,DNAT'];

/** How a tool's rules match one interface, and all interfaces whose names start alike. */
interface NameSyntax {
  readonly exact: (name: string) => string;
  readonly prefix: (start: string) => string;
}

const OPTIONS = { src: '-s', dst: '-d', in: '-i', out: '-o', protocol: '-p' } as const;
const IPTABLES_NAMES: NameSyntax = { exact: iptablesName, prefix: (start) => `${start}+` };

/** A comparison of one packet field with a value, which is in nft's syntax. */
export interface FieldTest {
  readonly value: string;
  readonly isNegated: boolean;
}

/** The fields of a NAT match, in the order in which iptables prints them. */
export const NAT_FIELDS = ['src', 'dst', 'in', 'out', 'protocol', 'port'] as const;

/** A packet match that fits in one iptables or nft rule. If `port` is set, so is `protocol`. */
export type NatMatch = Readonly<Partial<Record<(typeof NAT_FIELDS)[number], FieldTest>>>;

/** The interfaces of a host by their role. */
export interface RoutingZones {
  /** The interfaces between which nothing is routed. */
  readonly lans: readonly string[];
  /** The bridges among `lans`. With br_netfilter, frames between the ports of one bridge pass FORWARD too. */
  readonly lanBridges: readonly string[];
  /** The interfaces of containers, virtual machines and VPNs, except for Docker's bridges. */
  readonly guests: readonly string[];
  /** Docker's bridges; null if Docker does not rely on the policy of FORWARD. */
  readonly dockerBridges: readonly string[] | null;
  /** The packets that another program masquerades, and so wants forwarded. An empty match covers all packets. */
  readonly masqueraded: readonly NatMatch[];
  /** Set if a foreign rule may accept only a connection's first packet, and leave the others to the filter. */
  readonly acceptsByFirstPacket?: true;
}

/** The rules of both chains, spelled as iptables prints them. */
export interface RoutingRules {
  readonly routing: readonly string[];
  readonly fromLan: readonly string[];
}

export function routingRules(zones: RoutingZones): RoutingRules {
  const lans = lanMatches(zones.lans, IPTABLES_NAMES);
  // A guest whose name happens to be that of a network card needs an exception.
  const likeCards = zones.guests.filter(isCardName).map(iptablesName);
  const routing = [
    ...(zones.acceptsByFirstPacket ? ALL_ESTABLISHED : ONLY_REPLIES).map(
      (match) => `-m conntrack ${match} -j RETURN`,
    ),
    ...dockerRules(zones),
    ...likeCards.flatMap((name) => [`-i ${name} -j RETURN`, `-o ${name} -j RETURN`]),
    ...zones.lanBridges.map(iptablesName).map((name) => `-i ${name} -o ${name} -j RETURN`),
    ...lans.map((name) => `-i ${name} -j ${FROM_LAN_CHAIN}`),
  ];
  const fromLan = [
    ...zones.masqueraded.map((match) => [...iptablesOptions(match), '-j RETURN'].join(' ')),
    ...lans.map((name) => `-o ${name} -j DROP`),
  ];
  return {
    routing: routing.map((rule) => `-A ${ROUTING_CHAIN} ${rule}`),
    fromLan: fromLan.map((rule) => `-A ${FROM_LAN_CHAIN} ${rule}`),
  };
}

function iptablesOptions(match: NatMatch): readonly string[] {
  return NAT_FIELDS.flatMap((field) => {
    const test = match[field];
    if (test === undefined) return [];

    const not = test.isNegated ? '! ' : '';
    if (field === 'port') return `-m ${match.protocol?.value} ${not}--dport ${test.value.replace('-', ':')}`;
    const value = field === 'src' || field === 'dst' ? asPrefix(test.value) : test.value.replace('*', '+');
    return `${not}${OPTIONS[field]} ${value}`;
  });
}

/**
 * The rules that drop packets entering a Docker bridge from elsewhere. Traffic within a bridge passes, even without
 * an ACCEPT rule from Docker.
 */
function dockerRules({ dockerBridges, lans, guests }: RoutingZones): readonly string[] {
  if (dockerBridges === null) return [];
  return bridgeMatches(dockerBridges, [...lans, ...guests]).map((name) => `! -i ${name} -o ${name} -j DROP`);
}

/** The interface patterns that match `lans` and any network card that is added later. */
export function lanMatches(lans: readonly string[], { exact, prefix }: NameSyntax): readonly string[] {
  return [...CARD_PREFIXES.map(prefix), ...lans.filter((name) => !isCardName(name)).map(exact)];
}

/** The interface patterns that match `bridges` and, where possible, Docker's future bridges, but none of `others`. */
export function bridgeMatches(
  bridges: readonly string[],
  others: readonly string[],
  { exact, prefix }: NameSyntax = IPTABLES_NAMES,
): readonly string[] {
  const isLikeDocker = (name: string): boolean => name.startsWith(DOCKER_PREFIX);
  // The prefix is of no use where it matches another program's interface, such as `br-lan`.
  if (others.some(isLikeDocker)) return bridges.map(exact);
  return [prefix(DOCKER_PREFIX), ...bridges.filter((name) => !isLikeDocker(name)).map(exact)];
}

/** The iptables-restore lines that bring the filter to `rules`; null removes it. */
export function repairRouting(table: ChainTable, rules: RoutingRules | null): readonly string[] {
  if (rules === null)
    return [...withdraw(table, 'FORWARD', ROUTING_CHAIN), ...withdraw(table, 'FORWARD', FROM_LAN_CHAIN)];
  return [
    ...fill(table, FROM_LAN_CHAIN, rules.fromLan),
    ...fill(table, ROUTING_CHAIN, rules.routing),
    ...jumpLast(table, 'FORWARD', ROUTING_CHAIN),
  ];
}

/** Whether a name is one that Linux gives to network cards. */
export function isCardName(name: string): boolean {
  return CARD_PREFIXES.some((start) => name.startsWith(start));
}
