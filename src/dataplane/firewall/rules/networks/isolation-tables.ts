/**
 * Describes the nftables table that isolates named networks. Pure.
 *
 * Two checks make the isolation. Before conntrack, a source address in a named network is accepted only from
 * the network's bridge if it is in this host's slice (subnet), or else from an interface and MAC of the peer
 * whose slice it is in. After routing, a packet for a named network passes only if its source is in the same
 * network, or if it belongs to a published port or an outbound connection. Packets within a network get a
 * mark, and iptables accepts only those, so nothing is accepted while this table is missing.
 */

import { gatewayOf } from '../../../../cluster/state/networks/named-network.ts';
import type { Cidr } from '../../../../lib/net/cidr.ts';
import { commonPrefix, mergeCidrs } from '../../../../lib/net/cidr-set.ts';
import { FORWARD, INPUT, POSTROUTING, PREROUTING } from '../../../../linux/firewall/hooks.ts';
import { isMatchable, nftName } from '../../../../linux/firewall/interface-names.ts';
import { hasMark, MARKS, SET_STAMP, setMark } from '../../../../linux/firewall/marks.ts';
import {
  baseChain,
  type Chain,
  type NamedSet,
  regularChain,
  type Table,
} from '../../../../linux/firewall/nft/nft-description.ts';
import { anyOf, hashSet, IPV4_TCP, intervalSet } from '../../../../linux/firewall/nft/nft-text.ts';
import { type Exemption, exemptBridged } from '../common/bridged-frames.ts';
import { DROP_RECORD, RECORD_AND_DROP } from '../common/drop-record.ts';
import { CLIENTS_ONLY, clientCheck, midStreamChain, midStreamRechecks } from '../common/mid-stream.ts';
import {
  type FirewallConfig,
  type FirewallFamily,
  type FirewallNetworks,
  uplinks,
  vxlanIdOf,
} from '../config.ts';
import {
  ANY_BRIDGE,
  closedBridges,
  isNetworkBridge,
  STAMP_RULES,
  stampingBridgeFilterTable,
} from './bridge-filter.ts';
import { hostAccessChains, hostAccessNat, hostAccessRechecks } from './host-access.ts';
import {
  clampLookups,
  clusterAddresses,
  FROM_OUTSIDE,
  fromHolder,
  fromOwnSlice,
  onOwnBridge,
  quickSameNetwork,
  sameNetwork,
} from './isolation-sets.ts';
import { REFUSAL_RECORD } from './refusal-record.ts';
import { inboundVxlanChain, usersChains, vxlanPacket } from './tunnel-filter.ts';

const MARK_AND_ACCEPT = `${setMark(MARKS.sameNetwork)} accept`;
/** Multicast and the limited broadcast address. */
const NOT_ROUTED = '224.0.0.0/3';
const FROM_OTHER_HOST = `iifname != ${ANY_BRIDGE} iifname != "lo"`;

/** The values from which each chain is written. */
interface Context {
  readonly config: FirewallConfig;
  readonly family: FirewallFamily;
  readonly named: FirewallNetworks;
  /** A prefix that covers all ranges. One comparison with it lets most unrelated packets leave a chain. */
  readonly all: Cidr;
  /** The bridges of networks that this host does not take part in, as an nft expression; null if there are none. */
  readonly strays: string | null;
  /** The match for the cluster's VXLAN packets; none if it has no VXLAN. */
  readonly vxlan: readonly string[];
  readonly bridged: Exemption;
}

/** The tables for this configuration, on a host that has interfaces with the names in `links`. */
export function isolationTables(config: FirewallConfig, links: readonly string[]): readonly Table[] {
  const family = config.families.find((one) => one.named !== undefined);
  const named = family?.named;
  const all = commonPrefix(named?.local.map(({ range }) => range) ?? []);
  if (family === undefined || named === undefined || all === undefined)
    return named !== undefined || links.some(isNetworkBridge)
      ? [stampingBridgeFilterTable(vxlanIdOf(config))]
      : [];
  const known = new Set(named.local.map(({ bridge }) => bridge));
  const strays = links.filter((name) => isNetworkBridge(name) && !known.has(name) && isMatchable(name));
  const id = vxlanIdOf(config);
  const vxlan = id === null ? [] : [vxlanPacket(id)];
  const bridged = exemptBridged(
    config,
    'ip',
    ['@tsf-ranges'],
    [...fromHolder(named).map(({ rule }) => `ip saddr @tsf-ranges ${rule} accept`), ...forgeries(vxlan)],
  );
  return [
    ipTable({
      config,
      family,
      named,
      all,
      strays: strays.length === 0 ? null : anyOf(strays),
      vxlan,
      bridged,
    }),
  ];
}

/** A part of a table. */
interface Part {
  readonly sets: readonly NamedSet[];
  readonly chains: readonly Chain[];
}

function ipTable(context: Context): Table {
  const parts = [
    context.bridged,
    ...[tunnel, sources, input, clamp, forward, postrouting, midStream, clearText].map((part) =>
      part(context),
    ),
    { sets: [], chains: hostAccessChains(context.named.local) },
  ];
  return {
    family: 'ip',
    sets: [
      ...clusterAddresses(context.config, context.family),
      ...new Set(parts.flatMap(({ sets }) => sets)),
    ],
    chains: parts.flatMap(({ chains }) => chains),
    rechecks: [
      ...midStreamRechecks(context.named.local.map(({ range }) => range)),
      ...hostAccessRechecks(context.named.local),
    ],
  };
}

const NOTHING: Part = { sets: [], chains: [] };

/** Drops packets with a forged source. A packet of a named network costs one lookup, any other packet none. */
function sources({ named, all, strays, vxlan, bridged }: Context): Part {
  const own = fromOwnSlice(named.local);
  const held = fromHolder(named);
  const unrelated = vxlan.length === 0 ? [] : [...bridged.prerouting, ...checkVxlan(vxlan)];
  const closed = strays === null ? null : closedBridges(strays);
  const rules = [
    ...(closed === null ? [] : [...closed.rules, STAMP_RULES.prerouting, `iifname ${strays} accept`]),
    `ip saddr != ${all} iifname != ${ANY_BRIDGE} ${unrelated.length > 0 ? 'goto tsf-unrelated' : 'accept'}`,
    // Like `STAMP_RULES.prerouting`, but without a further comparison for each packet.
    ...own.map(({ rule }) => `${rule} ${SET_STAMP} accept`),
    ...[...held, ...own].map(({ rule }) => `${rule} accept`),
    // Accept external packets that a gateway container forwards to its neighbours; `forward` lets only
    // replies through. Exclude an expiring TTL and IP options, which would make this host quote the packet in
    // an ICMP error to the claimed source.
    ...onOwnBridge(named.local, 'ip daddr', 'slice').map(
      ({ rule }) => `${rule} ${FROM_OUTSIDE} ip ttl > 1 ip hdrlength 5 fib daddr type unicast accept`,
    ),
    `iifname ${ANY_BRIDGE} drop`,
    ...bridged.prerouting,
    ...forgeries(vxlan),
  ];
  return {
    sets: [...own, ...held].map(({ set }) => set),
    chains: [
      ...(closed?.chains ?? []),
      ...(unrelated.length > 0 ? [regularChain('tsf-unrelated', unrelated)] : []),
      baseChain('tsf-prerouting', PREROUTING.namedSources, rules),
    ],
  };
}

/** Keeps remote containers of internal networks from connecting to this host. Replies pass, for `hostAccess`. */
function input({ named, bridged }: Context): Part {
  const fromPeer = `ip saddr @tsf-internal ${FROM_OTHER_HOST}`;
  const drops = [
    `${fromPeer} ct state invalid,untracked drop`,
    `${fromPeer} ct state established,new ct direction original drop`,
  ];
  const hasInternal = named.local.some(({ internal }) => internal);
  const rules = [...bridged.routed, ...(hasInternal ? drops : [])];
  if (rules.length === 0) return NOTHING;
  return { sets: [], chains: [baseChain('tsf-input', INPUT.isolation, rules)] };
}

/** The rules that drop forged packets: those neither from a network's bridge nor from their source address's host. */
function forgeries(vxlan: Context['vxlan']): readonly string[] {
  return ['ip saddr @tsf-ranges iifname != "lo" drop', ...checkVxlan(vxlan)];
}

function checkVxlan(vxlan: Context['vxlan']): readonly string[] {
  return vxlan.map((match) => `${match} jump tsf-vxlan`);
}

/** Keeps containers and unprivileged users out of the tunnel. `forward` does the same for containers of named networks. */
function tunnel({ config, family }: Context): Part {
  const id = vxlanIdOf(config);
  if (id === null) return NOTHING;
  return {
    sets: [],
    chains: [inboundVxlanChain(uplinks(config, family)), ...usersChains(id)],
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

/** Decides who reaches whom. A packet within a network leaves after one lookup at most. */
function forward({ config, family, named, all, strays, vxlan, bridged }: Context): Part {
  const same = sameNetwork(named.local);
  const internal = mergeCidrs(named.local.filter((network) => network.internal).map(({ range }) => range));
  const pairs = named.local.map(({ bridge }) => `${nftName(bridge)} . ${nftName(bridge)}`);
  const hasGuests = internal.length > 0 && bridged.routed.length > 0;
  const rules = [
    // Destination NAT may send an internal network's packet to a virtual machine on the uplink's bridge. Drop it
    // here, or the next rules would accept it as bridged.
    ...(hasGuests
      ? ['ct status dnat ip saddr @tsf-internal iifname . oifname @tsf-foreign-bridges drop']
      : []),
    ...bridged.routed,
    `ip saddr != ${all} ip daddr != ${all} iifname != ${ANY_BRIDGE} oifname != ${ANY_BRIDGE} accept`,
    STAMP_RULES.forward,
    // The DNS address of an internal network is routed to `lo`, where packets other than queries would circle.
    ...(internal.length > 0 ? ['oif "lo" drop'] : []),
    REFUSAL_RECORD.rule,
    ...(named.clamps.length > 0 ? [`${IPV4_TCP} tcp flags syn / syn,rst jump tsf-clamp`] : []),
    ...quickSameNetwork(named.local).map((match) => `${match} ${MARK_AND_ACCEPT}`),
    // With br_netfilter, frames that stay on their bridge come here too: multicast, and those for a gateway container.
    'iifname . oifname @tsf-own-bridges ip saddr @tsf-ranges accept',
    ...(internal.length > 0 ? [`ip saddr @tsf-internal ${RECORD_AND_DROP}`] : []),
    ...vxlan.map((match) => `iifname ${ANY_BRIDGE} ${match} drop`),
    // Published ports, in both directions.
    'ct status dnat accept',
    `ip saddr @tsf-ranges ip daddr @tsf-ranges ${RECORD_AND_DROP}`,
    // Accept ICMP errors from a peer on the path, such as "fragmentation needed". Their source is that peer's own
    // address, which is outside the network. A connection on the shortcut has no conntrack entry, so its errors are marked.
    ...['ct state related', hasMark(MARKS.shortcutError)].map(
      (isError) =>
        `ip protocol icmp ${isError} iifname ${anyOf(uplinks(config, family))} oifname ${ANY_BRIDGE} ${MARK_AND_ACCEPT}`,
    ),
    `oifname ${ANY_BRIDGE} ct direction reply accept`,
    ...(strays === null ? [] : [`oifname ${strays} accept`]),
    `oifname ${ANY_BRIDGE} ${RECORD_AND_DROP}`,
    `ip daddr @tsf-ranges ${RECORD_AND_DROP}`,
    // Drop packets from named networks to the shared network. Docker would masquerade them to this host's address,
    // which containers of the shared network accept.
    `ip daddr @tsf-default-network iifname ${ANY_BRIDGE} ${RECORD_AND_DROP}`,
    `ip daddr @tsf-default-network ip saddr @tsf-ranges ${RECORD_AND_DROP}`,
  ];
  return {
    sets: [
      ...same.map(({ set }) => set),
      ...(internal.length > 0 ? [intervalSet('tsf-internal', 'ipv4_addr', internal)] : []),
      hashSet('tsf-own-bridges', 'ifname . ifname', pairs),
      ...DROP_RECORD.sets,
      REFUSAL_RECORD.set,
    ],
    chains: [...DROP_RECORD.chains, baseChain('tsf-forward', FORWARD.isolation, rules)],
  };
}

function postrouting({ config, named, bridged }: Context): Part {
  const leaves = `oifname != ${ANY_BRIDGE} oifname != "lo"`;
  const masquerade = `masquerade${config.randomFully ? ' fully-random' : ''}`;
  const rules = [
    // Keep the source of frames that only cross a foreign bridge, or Docker would masquerade virtual machines too.
    ...bridged.matches.map((match) => `ip saddr @tsf-ranges ${match} snat to ip saddr`),
    ...bridged.postrouting,
    ...hostAccessNat(named.local, leaves),
    // Without host access, this host may reach only local containers, even if a program binds to a gateway address.
    `ip daddr @tsf-ranges ${leaves} fib saddr type local drop`,
    // A source NAT to the same address changes nothing, but keeps Docker's masquerade from applying.
    `ip saddr @tsf-ranges ip daddr @tsf-ranges ${leaves} snat to ip saddr`,
    ...(config.ipMasq ? [`ip saddr @tsf-ranges ip daddr != ${NOT_ROUTED} ${leaves} ${masquerade}`] : []),
  ];
  return { sets: [], chains: [baseChain('tsf-postrouting', POSTROUTING.namedNat, rules)] };
}

/**
 * The mid-stream checks (see common/mid-stream.ts). Nothing outside a network may connect to its containers, except
 * this host: to its local containers, and with host access also to remote ones.
 */
function midStream({ named }: Context): Part {
  const accessible = named.local.filter(({ hostAccess }) => hostAccess === true);
  const check = clientCheck(4);
  const chains = [
    ...check.chains,
    midStreamChain(POSTROUTING.midStream, [`iifname ${ANY_BRIDGE} oifname != ${ANY_BRIDGE} ${CLIENTS_ONLY}`]),
    midStreamChain(
      INPUT.midStream,
      [
        ...accessible.map(({ range }) => `ip saddr ${range} accept`),
        `ip saddr @tsf-ranges ${FROM_OTHER_HOST} ${CLIENTS_ONLY}`,
      ],
      'tsf-input-pickups',
    ),
  ];
  // The containers of an internal network may not connect to other hosts, not even to those with host access. Only
  // packets from the gateway's address need the check: any other gets source NAT, so it cannot continue such a
  // connection.
  const toInternal = accessible
    .filter(({ internal }) => internal)
    .map(
      ({ range, slice }) =>
        `ip saddr ${gatewayOf(slice)} ip daddr ${range} ip daddr != ${slice} ${CLIENTS_ONLY}`,
    );
  if (toInternal.length > 0)
    chains.push(midStreamChain(POSTROUTING.earlyMidStream, toInternal, 'tsf-internal-pickups'));
  return { sets: check.sets, chains };
}

/** Drops packets for other hosts that a foreign route would send unencrypted. */
function clearText({ family: { tunnel, clearTextPeers }, all, bridged }: Context): Part {
  if (tunnel === null || clearTextPeers === undefined) return NOTHING;
  const rules = [
    `ip daddr != ${all} accept`,
    ...bridged.postrouting,
    ...[nftName(tunnel.device), ANY_BRIDGE, '"lo"'].map((iface) => `oifname ${iface} accept`),
    'rt ip nexthop @tsf-direct-peers accept',
    'ip daddr @tsf-ranges drop',
  ];
  return {
    sets: [hashSet('tsf-direct-peers', 'ipv4_addr', clearTextPeers)],
    chains: [baseChain('tsf-clear-text', POSTROUTING.clearText, rules)],
  };
}
