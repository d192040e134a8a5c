/**
 * Describes our main nftables table in one address family. "The main table" in docs/internals/firewall.md gives an
 * overview of its filters and NAT. In nftables a drop is final and an accept is not: another table may still drop a
 * packet that ours accepts. Pure.
 */

import { cidrBase, cidrFamily } from '../../../../lib/net/cidr.ts';
import type { Ip } from '../../../../lib/net/ip.ts';
import { uplinksOf } from '../../../../lib/net/uplinks.ts';
import { FORWARD, INPUT, POSTROUTING, PREROUTING } from '../../../../linux/firewall/hooks.ts';
import { nftName } from '../../../../linux/firewall/interface-names.ts';
import { hasMark, KUBE_PROXY_MASQUERADE, type Mark, setMark } from '../../../../linux/firewall/marks.ts';
import {
  baseChain,
  type Chain,
  type NamedSet,
  type Recheck,
  regularChain,
  type Table,
} from '../../../../linux/firewall/nft/nft-description.ts';
import {
  anyOf,
  dscpOf,
  FAMILY_WORDS,
  hashSet,
  intervalSet,
  type SetLookup,
} from '../../../../linux/firewall/nft/nft-text.ts';
import {
  AGENT_PROBES,
  PROBE_MARK_MASK,
  PROBE_ROUTING,
  type ProbeRouting,
} from '../../../../linux/probes/probe-routing.ts';
import { type Exemption, exemptBridged } from '../common/bridged-frames.ts';
import { CLIENTS_ONLY, clientCheck, midStreamChain, midStreamRechecks } from '../common/mid-stream.ts';
import {
  containerSubnets,
  type FirewallConfig,
  type FirewallFamily,
  familyOf,
  formerSubnets,
  MULTICAST,
  memberAddresses,
  peerSources,
  podSubnets,
  tunnelDevice,
  uplinks,
} from '../config.ts';
import { sharedSourceLookup } from './also-shared.ts';
import { flannelNatChain } from './flannel-nat.ts';
import { type GatewayFilter, type GatewayNeeds, gatewayFilter, NO_GATEWAY_FILTER } from './gateway-filter.ts';
import { crossing } from './ingress-filter.ts';
import { LOCAL_BRIDGES_CHAIN, localBridgesChain } from './local-bridges.ts';
import { clamping, sourceLookups } from './peer-sets.ts';
import { type RequestTagging, requestTagging } from './request-tag.ts';
import {
  type Context,
  containerBridge,
  ECHO_REQUEST,
  networkParts,
  outsideNetwork,
  subnetMatch,
} from './table-context.ts';
import { tunnelNatChain, tunnelRechecks } from './tunnel-nat.ts';
import { NO_UDP_REPLIES, type UdpReplies, udpReplies } from './udp-replies.ts';

const NEIGHBOUR_DISCOVERY =
  'icmpv6 type { nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert } accept';

/** The parts of the table that depend on Docker, on the kernel, and on whether we turned forwarding on. */
export interface TableNeeds {
  /** The bridges that Docker or firewalld leaves open to any sender. */
  readonly openBridges: readonly string[];
  /** Whether to drop new connections from outside the cluster to this host's subnet. */
  readonly filterSubnet: boolean;
  /**
   * What the gateway filter is built from. `open` leaves only its part for private bridges. Null or left out if the
   * host needs neither.
   */
  readonly gateway?: GatewayNeeds | 'open' | null;
  /** The mark by which Docker accepts packets; null if none is configured. */
  readonly acceptMark: Mark | null;
  /** True in a user namespace, where newer kernels refuse rules that rewrite an IP header. */
  readonly forbidsRewriting?: boolean;
  /** True if flannel's masquerade chain, where one is needed, goes into this table because iptables cannot hold it. */
  readonly lacksIptablesNat?: boolean;
}

const NO_FILTERS = { filterSubnet: false, openBridges: [], gateway: null } as const;

interface IngressFilter {
  /** The rules for the end of the base chain for forwarded packets. */
  readonly rules: readonly string[];
  readonly sets: readonly NamedSet[];
  readonly chains: readonly Chain[];
  readonly rechecks: readonly Recheck[];
}

export function mainTable(config: FirewallConfig, family: FirewallFamily, needs: TableNeeds): Table {
  const f = familyOf(family);
  const { ip, type } = FAMILY_WORDS[f];
  const former = formerSubnets(config, family);
  const context: Context = { config, family, f, ip, uplinks: uplinks(config, family), former };
  const lookups = sourceLookups(peerSources(config, family), f);
  const checksSources = config.flannelRules === undefined || family.clearTextPeers !== undefined;
  const sets = [
    hashSet('tsf-members', type, memberAddresses(family)),
    ...(family.natAddresses ? [hashSet('tsf-nat-addresses', type, family.natAddresses)] : []),
    ...lookups.map((lookup) => lookup.set),
    ...(checksSources ? [sharedSourceLookup(f, config.localBridges).set] : []),
    ...clamping(config.clamps, f).sets,
    ...(family.clearTextPeers ? [hashSet('tsf-direct-peers', type, family.clearTextPeers)] : []),
    ...(former.length > 0 ? [intervalSet('tsf-former-subnets', type, former)] : []),
    ...(family.allowedSources ? [intervalSet('tsf-allowed-sources', type, family.allowedSources)] : []),
  ];
  const bridged = exemptBridged(
    checksSources ? config : { ...config, foreignBridges: [] },
    ip,
    networkParts(context),
    [...knownSources(context, lookups), ...forgedSources(context)],
  );
  const filters = config.flannelRules ? { ...needs, ...NO_FILTERS } : needs;
  const ingress = ingressFilter(context, filters);
  const gateway = filters.gateway ? gatewayFilter(context, filters.gateway) : NO_GATEWAY_FILTER;
  const tagging = requestTagging(context);
  const udp = needs.forbidsRewriting ? NO_UDP_REPLIES : udpReplies(context);

  const chains = [
    ...bridged.chains,
    ...agentProbeChain(context, lookups),
    ...udp.chains,
    checksSources
      ? preroutingChain(context, lookups, bridged, udp)
      : baseChain('tsf-prerouting', PREROUTING.sources, agentProbeJumps(context)),
    ...marksChain(context, needs.acceptMark),
    ...inputChain(context, needs, bridged),
    ...(checksSources ? [localBridgesChain(config.localBridges)] : []),
    ...ingress.chains,
    ...gateway.chains,
    ...forwardChains(context, ingress, gateway, bridged, tagging, udp),
    ...tunnelNatChain(family),
    config.flannelRules ? encryptedSourcesChain(context) : postroutingChain(context, bridged, udp),
    ...(needs.lacksIptablesNat ? flannelNatChain(context) : []),
    ...clearTextChain(context, bridged),
  ];
  return {
    family: ip,
    sets: [...sets, ...bridged.sets, ...tagging.sets, ...udp.sets, ...ingress.sets, ...gateway.sets],
    chains,
    rechecks: [...ingress.rechecks, ...tunnelRechecks(family)],
  };
}

/**
 * Drops packets with a forged source. Every packet of a container passes this chain on both hosts, so the accepts come
 * first, the cheapest in front.
 */
function preroutingChain(
  context: Context,
  lookups: readonly SetLookup[],
  bridged: Exemption,
  udp: UdpReplies,
): Chain {
  const { family, ip } = context;
  const bridge = containerBridge(context);
  return baseChain('tsf-prerouting', PREROUTING.sources, [
    ...(bridge === null
      ? []
      : [`${subnetMatch(context, 'saddr', '==', family.subnet)} iifname ${bridge} accept`]),
    // With encryption, drop packets for local containers that come from the host address of an encrypted peer.
    // Anybody on the wire can forge such clear text, and the forward rules would accept it.
    ...(family.clearTextPeers ? containerSubnets(family) : []).map(
      (to) =>
        `${ip} daddr ${to} ${ip} saddr @tsf-members ${ip} saddr != @tsf-direct-peers iifname != "lo" drop`,
    ),
    ...forgedAllowedSources(context),
    ...agentProbeJumps(context),
    ...udp.prerouting,
    ...knownSources(context, lookups),
    ...bridged.prerouting,
    sharedSourceLookup(context.f, context.config.localBridges).rule,
    ...forgedSources(context),
  ]);
}

/**
 * The rules that send agent probes to their chain. They match the address first, so that other packets cost only one
 * comparison per rule.
 */
function agentProbeJumps({ config, family, ip }: Context): readonly string[] {
  if (!config.hasAgentProbes) return [];
  const ports = Object.values(PROBE_ROUTING).map(({ port }) => port);
  const isProbe = `udp sport ${AGENT_PROBES.sourcePort} udp dport { ${ports.join(', ')} }`;
  return probedAddresses(family).map((address) => `${ip} daddr ${address} ${isProbe} jump tsf-agent-probes`);
}

/** Hands the agent probes that pass the source check to the agent. */
function agentProbeChain({ config }: Context, lookups: readonly SetLookup[]): readonly Chain[] {
  if (!config.hasAgentProbes) return [];
  const rules = lookups.map(({ rule }) => rule.replace(/accept$/, `log group ${AGENT_PROBES.logGroup} drop`));
  return [regularChain('tsf-agent-probes', rules)];
}

function probedAddresses({ base, draining = [] }: FirewallFamily): readonly Ip[] {
  return [base, ...draining.map(cidrBase)];
}

/**
 * Accepts packets from outside the container network, and those that arrive on an interface and from a MAC
 * known for the peer that leases their source subnet.
 */
function knownSources(context: Context, lookups: readonly SetLookup[]): readonly string[] {
  return [
    `${outsideNetwork(context, 'saddr')} accept`,
    ...lookups.map(({ rule }) => rule),
    ...(context.f === 6 ? [NEIGHBOUR_DISCOVERY] : []),
  ];
}

/** Drops the remaining packets from uplinks. All other interfaces get a reverse path check in the routing table. */
function forgedSources({ family, ip, uplinks }: Context): readonly string[] {
  const isNotOwn = containerSubnets(family).map((own) => `${ip} saddr != ${own}`);
  return [
    `iifname ${anyOf(uplinks)} drop`,
    // With encryption, only this host's own subnets may reach the reverse path check below. Otherwise another program's
    // route to a peer's subnet would let unencrypted packets in on that route's interface.
    ...(family.clearTextPeers ? [`${isNotOwn.join(' ')} drop`] : []),
    'fib saddr . iif oif 0 drop',
  ];
}

/**
 * Drops packets from an allowed source that fail the reverse path check. The tunnel and any second network card on
 * the same L2 are exempt, because packets that a peer has forwarded may arrive there.
 */
function forgedAllowedSources(context: Context): readonly string[] {
  const { config, ip, uplinks } = context;
  const unchecked = anyOf(['lo', ...uplinks.filter((iface) => !uplinksOf(config).includes(iface))]);
  const external = `${outsideNetwork(context, 'saddr')} ${ip} saddr != @tsf-members`;
  return forAllowedSources(
    context,
    networkParts(context),
    `${external} iifname != ${unchecked} fib saddr . iif oif 0 drop`,
  );
}

/** Marks packets from the cluster and from allowed sources to this host's subnets with the mark that Docker's nftables backend accepts. */
function marksChain(context: Context, acceptMark: Mark | null): readonly Chain[] {
  const { family, ip, uplinks } = context;
  if (acceptMark === null) return [];
  const rules = containerSubnets(family).flatMap((subnet) =>
    [...networkParts(context), '@tsf-members'].map(
      (from) => `${ip} daddr ${subnet} ${ip} saddr ${from} iifname ${anyOf(uplinks)} ${setMark(acceptMark)}`,
    ),
  );
  const allowed = forAllowedSources(context, containerSubnets(family), setMark(acceptMark));
  return [baseChain('tsf-marks', PREROUTING.dockerMark, [...rules, ...allowed])];
}

/**
 * Drops VXLAN packets whose source is not a cluster member. The rule matches the VNI as well as the port, because
 * another VXLAN network on this host may share the port.
 */
function inputChain(context: Context, needs: TableNeeds, bridged: Exemption): readonly Chain[] {
  const { config, family, ip } = context;
  const rules = [...bridged.routed];
  if (family.tunnel?.membersOnly !== undefined && !config.flannelRules?.opensTunnel) {
    const { vni, port } = family.tunnel.membersOnly;
    const senders = family.natAddresses ? ['@tsf-members', '@tsf-nat-addresses'] : ['@tsf-members'];
    const isNonMember = senders.map((set) => `${ip} saddr != ${set}`).join(' ');
    rules.push(`udp dport ${port} ${isNonMember} @th,96,24 0x${vni.toString(16)} drop`);
  }
  rules.push(...probeRules(context, needs));
  return rules.length === 0 ? [] : [baseChain('tsf-input', INPUT.tunnelAndProbes, rules)];
}

/**
 * Labels each probe with the path that it arrived on, so that the kernel's reply takes the same path. The label is
 * the type of service in IPv4, and a packet mark in IPv6. An IPv4 probe usually arrives with the right type of
 * service already, but a switch may have changed it.
 */
function probeRules({ config, family, ip, f, uplinks }: Context, needs: TableNeeds): readonly string[] {
  if (!config.hasProbes || (f === 4 && needs.forbidsRewriting)) return [];
  const { network } = family;
  const label = ({ tos, mark }: ProbeRouting): string =>
    f === 4 ? `ip dscp set ${dscpOf(tos)}` : setMark({ value: mark, mask: PROBE_MARK_MASK });
  const tunnel = tunnelDevice(family);
  const paths = [
    `iifname ${anyOf(uplinks.filter((iface) => iface !== tunnel))} ${label(PROBE_ROUTING.direct)}`,
    ...(tunnel === null ? [] : [`iifname ${nftName(tunnel)} ${label(PROBE_ROUTING.tunnel)}`]),
  ];
  return probedAddresses(family).flatMap((address) =>
    paths.map((path) => `${ip} daddr ${address} ${ip} saddr ${network} ${ECHO_REQUEST[f]} ${path}`),
  );
}

/** The one base chain for forwarded packets, and the chains that it sends requests to. None if there is nothing to do. */
function forwardChains(
  context: Context,
  ingress: IngressFilter,
  gateway: GatewayFilter,
  bridged: Exemption,
  tagging: RequestTagging,
  udp: UdpReplies,
): readonly Chain[] {
  const clamps = clamping(context.config.clamps, context.f).rules;
  const first = [
    ...bridged.routed,
    ...(clamps.length > 0 ? ['tcp flags syn / syn,rst jump tsf-clamp'] : []),
    ...tagging.jumps,
    ...udp.forward,
  ];
  // The gateway filter alone is not worth a base chain that every packet passes.
  if (first.length === 0 && ingress.rules.length === 0) return [];

  return [
    ...(clamps.length > 0 ? [regularChain('tsf-clamp', clamps)] : []),
    ...tagging.chains,
    baseChain('tsf-forward', FORWARD.ingressFilter, [...first, ...gateway.forward, ...ingress.rules]),
  ];
}

/**
 * Drops forwarded connections from outside the cluster, also those that began while the table was missing. Published ports
 * stay open, because their packets were originally addressed to the host and not to a container. At the gateway's address,
 * which is Docker's `host-gateway`, they are open only to this host's containers.
 */
function ingressFilter(context: Context, { filterSubnet, openBridges }: TableNeeds): IngressFilter {
  const { config, family, ip, f } = context;
  const subnets = filterSubnet ? containerSubnets(family) : [];
  const entering = [...subnets.map((subnet) => `${ip} daddr ${subnet}`), ...crossing(openBridges, 'in')];
  if (entering.length === 0) return { rules: [], sets: [], chains: [], rechecks: [] };

  // Accept packets that are routed back out of the bridge they came from. A VPN container may pass its clients'
  // packets to a neighbour, whose replies the host routes back to the VPN container.
  const bridge = containerBridge(context);
  const betweenNeighbours = bridge === null ? [] : [`iifname ${bridge} oifname ${bridge} accept`];
  // Unless a bridge is open, the drops below concern only this host's subnets, so other destinations, such as
  // named networks, are accepted early.
  const elsewhere = subnets.map((subnet) => `${ip} daddr != ${subnet}`).join(' ');
  const fromOutside = regularChain('tsf-ingress', [
    'ct direction reply accept',
    ...(openBridges.length === 0 ? [`${elsewhere} ct status ! dnat accept`] : []),
    ...betweenNeighbours,
    ...subnets.map(
      (subnet) => `ct status dnat ct original ${ip} daddr ${subnet} jump ${LOCAL_BRIDGES_CHAIN}`,
    ),
    ...subnets.map(
      (subnet) =>
        `ct state established,new ct status ! expected ct original ${ip} daddr ${subnet} ${ip} saddr != @tsf-members drop`,
    ),
    ...crossing(openBridges, 'in').map(
      (match) =>
        `${match} ${ip} saddr != @tsf-members ct state established,new ct status ! expected,dnat drop`,
    ),
    // Also drop TCP packets in state invalid: conntrack may have seen too little of a connection, or be set not to
    // pick up connections mid-stream.
    ...entering.map((match) => `ct state invalid meta l4proto tcp ${match} ${ip} saddr != @tsf-members drop`),
  ]);
  const leaving = [
    ...subnets.map((subnet) => `${ip} saddr ${subnet} iif != 0`),
    ...crossing(openBridges, 'out'),
  ];
  const midStream = midStreamChain(POSTROUTING.midStream, [
    ...[...networkParts(context), '@tsf-members'].map((insiders) => `${ip} daddr ${insiders} accept`),
    ...(family.allowedSources ? containerSubnets(family) : []).map(
      (subnet) => `${ip} saddr ${subnet} ${ip} daddr @tsf-allowed-sources accept`,
    ),
    ...betweenNeighbours,
    ...leaving.map((match) => `${match} ${CLIENTS_ONLY}`),
  ]);
  const check = clientCheck(f);
  const onOpenBridges = (config.engine?.networks ?? [])
    .filter(({ device }) => openBridges.some((bridge) => bridge === device))
    .flatMap((network) => network.subnets.filter((subnet) => cidrFamily(subnet) === f));
  return {
    rules: [
      ...forAllowedSources(context, containerSubnets(family), 'accept'),
      `${outsideNetwork(context, 'saddr')} goto ${fromOutside.name}`,
    ],
    sets: check.sets,
    chains: [fromOutside, ...check.chains, midStream],
    rechecks: midStreamRechecks([...containerSubnets(family), ...onOpenBridges]),
  };
}

function postroutingChain(context: Context, bridged: Exemption, udp: UdpReplies): Chain {
  const { config, family, ip, f } = context;
  const parts = networkParts(context);
  const { network, subnet } = family;
  const random = config.randomFully ? ' fully-random' : '';
  // Rewrites the source to the first address of this host's subnet when a local program, bound to an address outside
  // the container network, sends to a remote container; an encrypted tunnel would drop the packet otherwise. Unbound programs get
  // that source address from our routes.
  const fromBase = `fib saddr type local ${ip} saddr != ${network} ${ip} daddr ${network} ${ip} daddr != ${subnet} snat to ${cidrBase(subnet)}${random}`;
  const masquerade = (from: string): string =>
    `${ip} saddr ${from} ${ip} daddr != ${network} ${ip} daddr != ${MULTICAST[f]} masquerade${random}`;
  const rules = [
    ...bridged.postrouting,
    ...udp.postrouting,
    // A container that reaches itself through a port it published needs Docker's masquerade.
    ...containerSubnets(family).map((own) => `${ip} saddr ${own} ${ip} daddr ${own} return`),
    ...kubeProxyRules(context, random),
    // A source NAT to the same address changes nothing, but keeps later foreign masquerade rules from applying.
    ...parts.flatMap((from) =>
      parts.map((to) => `${ip} saddr ${from} ${ip} daddr ${to} snat to ${ip} saddr`),
    ),
    ...(config.ipMasq || family.clearTextPeers !== undefined ? [fromBase] : []),
    ...relayRules(context, random),
    ...(config.ipMasq ? parts : podSubnets(config, family)).map(masquerade),
  ];
  return baseChain('tsf-postrouting', POSTROUTING.mainNat, rules);
}

/**
 * The chain that gives encrypted packets this host's base address (the first of its subnet) as their source. Where
 * flannel's own rules are kept, it replaces `postroutingChain`. It uses SNAT because the base address is on `lo`, not
 * on the WireGuard device as with flannel: masquerading would choose another address, and peers would drop the
 * packets.
 */
function encryptedSourcesChain({ config, family, ip }: Context): Chain {
  const { tunnel, clearTextPeers, subnet, base } = family;
  const random = config.randomFully ? ' fully-random' : '';
  const rules: string[] = [];
  if (tunnel !== null && clearTextPeers !== undefined)
    for (const match of [hasMark(KUBE_PROXY_MASQUERADE), `${ip} saddr != ${subnet}`])
      rules.push(`oifname ${nftName(tunnel.device)} ${match} snat to ${base}${random}`);
  return baseChain('tsf-postrouting', POSTROUTING.mainNat, rules);
}

/**
 * Lets kube-proxy masquerade the connections that it has marked, so that their replies return through this host.
 * Masquerading takes an address of the outgoing interface, and of the uplinks only the VXLAN device is sure to have
 * an address that peers accept. On the other uplinks, packets from containers get a source NAT to the base address
 * instead.
 */
function kubeProxyRules(context: Context, random: string): readonly string[] {
  const { family, ip, uplinks } = context;
  const vxlanDevice = family.tunnel?.membersOnly ? family.tunnel.device : null;
  const otherUplinks = anyOf(uplinks.filter((iface) => iface !== vxlanDevice));
  const parts = networkParts(context);
  return parts.flatMap((to) => {
    const marked = `${hasMark(KUBE_PROXY_MASQUERADE)} ${ip} daddr ${to}`;
    return [
      `${marked} oifname != ${otherUplinks} return`,
      ...parts.map((from) => `${marked} ${ip} saddr ${from} snat to ${family.base}${random}`),
    ];
  });
}

/**
 * The NAT of connections that an allowed source sends through this host to a container of a peer. They keep their source if
 * they come and go by the external interface, for then the peer can reply directly. Otherwise the peer may have no route back,
 * and an encrypted tunnel would drop them, so they get the base address of this host's subnet.
 */
function relayRules(context: Context, random: string): readonly string[] {
  const { config, family, ip } = context;
  const remote = containerSubnets(family)
    .map((own) => `${ip} daddr != ${own}`)
    .join(' ');
  return ['iifname', 'oifname'].flatMap((side) =>
    forAllowedSources(
      context,
      networkParts(context),
      `${remote} ${side} != ${nftName(config.iface)} fib saddr type != local snat to ${family.base}${random}`,
    ),
  );
}

/** A rule for each destination that applies `rest` to packets of the allowed sources; none if there are no such sources. */
function forAllowedSources(
  { family, ip }: Context,
  destinations: readonly string[],
  rest: string,
): readonly string[] {
  if (family.allowedSources === undefined) return [];
  return destinations.map((to) => `${ip} daddr ${to} ${ip} saddr @tsf-allowed-sources ${rest}`);
}

/**
 * Drops packets for other hosts that would leave unencrypted. Our routes never send them that way, but another
 * program's route may, and so does the default route if our routes are flushed while no agent runs.
 */
function clearTextChain(context: Context, bridged: Exemption): readonly Chain[] {
  const { family, ip } = context;
  const { tunnel, clearTextPeers } = family;
  if (tunnel === null || clearTextPeers === undefined) return [];
  return [
    baseChain('tsf-clear-text', POSTROUTING.clearText, [
      `${outsideNetwork(context, 'daddr')} accept`,
      ...bridged.postrouting,
      `oifname ${nftName(tunnel.device)} accept`,
      ...containerSubnets(family).map((own) => `${ip} daddr ${own} accept`),
      `rt ${ip} nexthop @tsf-direct-peers accept`,
      'drop',
    ]),
  ];
}
