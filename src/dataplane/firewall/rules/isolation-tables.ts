/**
 * Describes the nftables tables that isolate named networks. Pure.
 *
 * Two checks make the isolation. Before conntrack, a source address in a named network is accepted only from the bridge of
 * its slice or from a path of its holder. After routing, a packet for a named network passes only if its source is in the
 * same network, or if it belongs to a published port or an outbound connection. Packets within a network get a mark, and
 * iptables accepts only by that mark, so nothing is accepted while this table is missing.
 */
import type { Cidr } from '../../../lib/net/cidr.ts';
import { commonPrefix, mergeCidrs } from '../../../lib/net/cidr-set.ts';
import { isMatchable, nftName } from '../../../linux/firewall/interface-names.ts';
import {
  type Chain,
  filterChain,
  type NamedSet,
  regularChain,
  type Table,
} from '../../../linux/firewall/nft-description.ts';
import { anyOf, hashSet, hex, intervalSet } from '../../../linux/firewall/nft-text.ts';
import {
  ANY_BRIDGE,
  BRIDGE_FILTER,
  closedBridgeRules,
  isNetworkBridge,
  SOURCES_PRIORITY,
} from './bridge-filter.ts';
import {
  type FirewallConfig,
  type FirewallFamily,
  type FirewallNetwork,
  type FirewallNetworks,
  formerSubnets,
  memberAddresses,
  uplinks,
} from './config.ts';
import { DROP_RECORD, RECORD_AND_DROP } from './drop-record.ts';
import { FILTER_PRIORITY } from './ingress-filter.ts';
import { clampLookups, fromHolder, onOwnBridge, sameNetwork } from './isolation-sets.ts';

/** The bit of the packet mark by which iptables accepts. Docker's nftables backend is advised to accept the same. */
export const SAME_NETWORK_MARK = 0x4000_0000;
const MARK_AND_ACCEPT = `meta mark set meta mark | ${hex(SAME_NETWORK_MARK)} accept`;
/** Before Docker's masquerade and the main table: the first NAT rule that matches a connection decides. */
const NAT_PRIORITY = 'srcnat - 2';
/** Multicast and the limited broadcast address. They stay on their bridge, but pass `forward` with br_netfilter. */
const NOT_ROUTED = '224.0.0.0/3';

/** The values from which each chain is written. */
interface Context {
  readonly config: FirewallConfig;
  readonly family: FirewallFamily;
  readonly named: FirewallNetworks;
  /** A prefix that covers all ranges. One comparison with it lets most unrelated packets leave a chain. */
  readonly all: Cidr;
  /** The bridges of networks that this host does not take part in, as an nft expression; null if there are none. */
  readonly strays: string | null;
}

/** The tables for this configuration, on a host that has interfaces with the names in `links`. */
export function isolationTables(config: FirewallConfig, links: readonly string[]): readonly Table[] {
  const family = config.families.find((one) => one.named !== undefined);
  const named = family?.named;
  const all = commonPrefix(named?.local.map(({ range }) => range) ?? []);
  if (family === undefined || named === undefined || all === undefined)
    return named !== undefined || links.some(isNetworkBridge) ? [BRIDGE_FILTER] : [];
  const known = new Set(named.local.map(({ bridge }) => bridge));
  const strays = links.filter((name) => isNetworkBridge(name) && !known.has(name) && isMatchable(name));
  const context: Context = { config, family, named, all, strays: strays.length === 0 ? null : anyOf(strays) };
  return [ipTable(context)];
}

/** A part of a table. */
interface Part {
  readonly sets: readonly NamedSet[];
  readonly chains: readonly Chain[];
}

function ipTable(context: Context): Table {
  const ranges = intervalSet(
    'tsf-ranges',
    'ipv4_addr',
    mergeCidrs(context.named.local.map(({ range }) => range)),
  );
  const parts = [tunnelInjection, sources, clamp, forward, postrouting, clearText].map((part) =>
    part(context),
  );
  return {
    family: 'ip',
    sets: [ranges, ...new Set(parts.flatMap(({ sets }) => sets))],
    chains: parts.flatMap(({ chains }) => chains),
  };
}

const NOTHING: Part = { sets: [], chains: [] };

/** Drops packets with a forged source. A packet of a named network costs one lookup, any other packet none. */
function sources(context: Context): Part {
  const { named, all, strays } = context;
  const [own, held] = [onOwnBridge(named.local, 'ip saddr', 'slice'), fromHolder(named)];
  const injection = vxlanPacket(context).map((match) => `${match} jump tsf-vxlan`);
  const rules = [
    ...(strays === null ? [] : [...closedBridgeRules(strays), `iifname ${strays} accept`]),
    `ip saddr != ${all} iifname != ${ANY_BRIDGE} ${injection.length > 0 ? 'goto tsf-unrelated' : 'accept'}`,
    ...own.map(({ rule }) => `iifname ${ANY_BRIDGE} ${rule} accept`),
    ...held.map(({ rule }) => `${rule} accept`),
    `iifname ${ANY_BRIDGE} drop`,
    'ip saddr @tsf-ranges iifname != "lo" drop',
    ...injection,
  ];
  return {
    sets: [...own, ...held].map(({ set }) => set),
    chains: [
      ...(injection.length > 0 ? [regularChain('tsf-unrelated', injection)] : []),
      filterChain('tsf-prerouting', 'prerouting', SOURCES_PRIORITY, rules),
    ],
  };
}

/** The match for the cluster's VXLAN packets; none if it has no VXLAN. */
function vxlanPacket({ family }: Context): readonly string[] {
  const vxlan = family.tunnel?.membersOnly;
  return vxlan === undefined ? [] : [`udp dport ${vxlan.port} @th,96,24 0x${vxlan.vni.toString(16)}`];
}

/**
 * Drops the cluster's VXLAN packets if a container sends them. Masqueraded to this host's address they would count as a
 * member's, and could carry any source into any network. `forward` does the same for containers of named networks.
 */
function tunnelInjection({ config, family }: Context): Part {
  if (family.tunnel?.membersOnly === undefined) return NOTHING;
  const rules = [
    `iifname ${anyOf(uplinks(config, family))} return`,
    'meta iifkind "bridge" fib saddr . iif oif missing drop',
    // Members may be virtual machines on this host, and a nested cluster keeps to its bridge.
    'meta iifkind "bridge" ip saddr != @tsf-members fib daddr . iif oif missing drop',
  ];
  return {
    sets: [hashSet('tsf-members', 'ipv4_addr', memberAddresses(family))],
    chains: [{ name: 'tsf-vxlan', rules }],
  };
}

function clamp({ named }: Context): Part {
  const lookups = clampLookups(named);
  if (lookups.length === 0) return NOTHING;
  return {
    sets: lookups.map(({ set }) => set),
    chains: [{ name: 'tsf-clamp', rules: lookups.map(({ rule }) => rule) }],
  };
}

/** Decides who reaches whom. A packet within a network leaves at the first lookup. */
function forward(context: Context): Part {
  const { config, family, named, all, strays } = context;
  const same = sameNetwork(named.local);
  const internal = mergeCidrs(named.local.filter((network) => network.internal).map(({ range }) => range));
  const shared = mergeCidrs([family.network, ...formerSubnets(config, family)]);
  const rules = [
    `ip saddr != ${all} ip daddr != ${all} iifname != ${ANY_BRIDGE} oifname != ${ANY_BRIDGE} accept`,
    ...(named.clamps.length > 0 ? ['tcp flags syn / syn,rst jump tsf-clamp'] : []),
    ...same.map(({ rule }) => `${rule} ${MARK_AND_ACCEPT}`),
    `ip daddr ${NOT_ROUTED} iifname ${ANY_BRIDGE} oifname ${ANY_BRIDGE} accept`,
    ...(internal.length > 0 ? [`ip saddr @tsf-internal ${RECORD_AND_DROP}`] : []),
    ...vxlanPacket(context).map((match) => `iifname ${ANY_BRIDGE} ${match} drop`),
    // Published ports, in both directions.
    'ct status dnat accept',
    `ip saddr @tsf-ranges ip daddr @tsf-ranges ${RECORD_AND_DROP}`,
    // The errors of a peer on the way, such as "fragmentation needed", come from that peer's own address.
    `ip protocol icmp ct state related iifname ${anyOf(uplinks(config, family))} oifname ${ANY_BRIDGE} ${MARK_AND_ACCEPT}`,
    `oifname ${ANY_BRIDGE} ct direction reply accept`,
    ...(strays === null ? [] : [`oifname ${strays} accept`]),
    `oifname ${ANY_BRIDGE} ${RECORD_AND_DROP}`,
    `ip daddr @tsf-ranges ${RECORD_AND_DROP}`,
    // Docker would masquerade these to this host's address, which containers of the default network accept.
    `ip daddr @tsf-default-network iifname ${ANY_BRIDGE} ${RECORD_AND_DROP}`,
    `ip daddr @tsf-default-network ip saddr @tsf-ranges ${RECORD_AND_DROP}`,
  ];
  return {
    sets: [
      ...same.map(({ set }) => set),
      ...(internal.length > 0 ? [intervalSet('tsf-internal', 'ipv4_addr', internal)] : []),
      intervalSet('tsf-default-network', 'ipv4_addr', shared),
      ...DROP_RECORD.sets,
    ],
    chains: [...DROP_RECORD.chains, filterChain('tsf-forward', 'forward', FILTER_PRIORITY, rules)],
  };
}

function postrouting({ config }: Context): Part {
  const leaves = `oifname != ${ANY_BRIDGE} oifname != "lo"`;
  const masquerade = `masquerade${config.randomFully ? ' fully-random' : ''}`;
  const rules = [
    // A host reaches only its own containers, also if a program binds to a gateway address.
    `ip daddr @tsf-ranges ${leaves} fib saddr type local drop`,
    // A source NAT to the same address changes nothing, but keeps Docker's masquerade from applying.
    `ip saddr @tsf-ranges ip daddr @tsf-ranges ${leaves} snat to ip saddr`,
    ...(config.ipMasq ? [`ip saddr @tsf-ranges ip daddr != ${NOT_ROUTED} ${leaves} ${masquerade}`] : []),
  ];
  const base = { type: 'nat', hook: 'postrouting', priority: NAT_PRIORITY } as const;
  return { sets: [], chains: [{ name: 'tsf-postrouting', base, rules }] };
}

/** Drops packets for other hosts that a foreign route would send unencrypted. */
function clearText({ family: { tunnel, clearTextPeers }, all }: Context): Part {
  if (tunnel === null || clearTextPeers === undefined) return NOTHING;
  const rules = [
    `ip daddr != ${all} accept`,
    ...[nftName(tunnel.device), ANY_BRIDGE, '"lo"'].map((iface) => `oifname ${iface} accept`),
    'rt ip nexthop @tsf-direct-peers accept',
    'ip daddr @tsf-ranges drop',
  ];
  return {
    sets: [hashSet('tsf-direct-peers', 'ipv4_addr', clearTextPeers)],
    chains: [filterChain('tsf-clear-text', 'postrouting', FILTER_PRIORITY, rules)],
  };
}

/** Limits proxy ARP to a bridge's own range. The kernel would answer for every address that it routes elsewhere. */
export function arpTables(local: readonly FirewallNetwork[]): readonly Table[] {
  if (local.length === 0) return [];
  const lookups = onOwnBridge(local, 'arp daddr ip', 'range');
  const rules = [
    ...lookups.map(({ rule }) => `${rule} accept`),
    `iifname ${anyOf(local.map(({ bridge }) => bridge))} arp operation request drop`,
  ];
  const chains = [filterChain('tsf-input', 'input', 'filter', rules)];
  return [{ family: 'arp', sets: lookups.map(({ set }) => set), chains }];
}

/**
 * Checks the sources of frames between the containers of one bridge, which the `ip` table sees only with br_netfilter.
 * Otherwise a container could claim another host's address by ARP, or have a container that is on two networks route
 * forged packets into the second.
 */
export function bridgePortTables(local: readonly FirewallNetwork[]): readonly Table[] {
  if (local.length === 0) return [];
  const [packets = [], arp = []] = ['ip saddr', 'arp saddr ip'].map((source) =>
    onOwnBridge(local, source, 'slice', 'meta ibrname'),
  );
  const rules = [
    `meta ibrname != ${ANY_BRIDGE} accept`,
    ...[...packets, ...arp].map(({ rule }) => `${rule} accept`),
    // The sender of an ARP probe has no address yet.
    'arp saddr ip 0.0.0.0 accept',
    `meta ibrname ${anyOf(local.map(({ bridge }) => bridge))} ether type { ip, arp, vlan, 8021ad } drop`,
  ];
  const chains = [filterChain('tsf-forward', 'forward', 'filter', rules)];
  return [{ family: 'bridge', sets: packets.map(({ set }) => set), chains }];
}
