/**
 * Computes the complete desired state of a host from the leases of its cluster: routes, devices and neighbours in the
 * kernel, the rules of the firewall, and subnet.env. The data plane applies the result, and the doctor compares the
 * kernel with it. Pure.
 */

import { PATH_KINDS, type PathKind } from '../api/path-kinds.ts';
import {
  type Lease,
  type LeaseSide,
  type LeaseSnapshot,
  leaseSide,
  subnetOf,
} from '../cluster/state/leases/lease.ts';
import { isPlaceholder } from '../cluster/state/members/address-claims.ts';
import { bridgeOf, hasHostAccess } from '../cluster/state/networks/named-network.ts';
import { servicePool } from '../cluster/state/networks/service-addresses.ts';
import type { AgentOptions } from '../config/agent-options.ts';
import { dnsAddressOf } from '../config/domain.ts';
import { type NetworkConfig, subnetRange } from '../config/network-config.ts';
import { type Cidr, cidrBase, cidrFamily, hostCidr } from '../lib/net/cidr.ts';
import { mergeCidrs } from '../lib/net/cidr-set.ts';
import { compareIp, FAMILIES, type Family, type Ip, ipFamily } from '../lib/net/ip.ts';
import type { Mac } from '../lib/net/mac.ts';
import { isPrivate } from '../lib/net/private-ranges.ts';
import {
  type DesiredState,
  type InterfaceAddress,
  NOTHING_DESIRED,
  type Route,
  type Rule,
} from '../linux/desired-state.ts';
import {
  LAST_RESORT_METRIC,
  LOCAL_TABLE,
  MAIN_TABLE,
  ROUTE_METRIC,
  RULE_PRIORITY_NETWORK,
} from '../linux/ownership.ts';
import { PROBE_MARK_MASK, PROBE_ROUTING, type ProbeRouting } from '../linux/probe-routing.ts';
import type { SubnetFile } from '../runtime/startup/subnet-file.ts';
import type {
  Clamp,
  FirewallConfig,
  FirewallEngine,
  FirewallFamily,
  FirewallNetworks,
  PeerSource,
} from './firewall/rules/config.ts';
import type { HostInterface } from './interface/interface-selection.ts';
import { containerMtu } from './mtu.ts';
import { holdersOf, peerSlices } from './networks/peer-slices.ts';
import type { PlacedNetwork } from './networks/placement.ts';
import { type LocalAddresses, nextHop } from './paths/next-hop.ts';
import { PATH_TRAITS, type SelectedPath } from './paths/path-setup.ts';
import { firewallTransit, type TransitLayout, transitLayout, withTransit } from './transit/layout.ts';
import type { SourceRoute } from './transit/source-routes.ts';
import { firewallRelay } from './tunnels/relay-address.ts';
import type { Hop, Tunnel, TunnelInput, TunnelState } from './tunnels/tunnel.ts';
import { tunnelOf } from './tunnels/tunnel-of.ts';

/** The input of `render`: the leases, and the current state of this host and of its paths to peers. */
export interface HostState {
  readonly leases: LeaseSnapshot<NetworkConfig>;
  /** This host's own lease. */
  readonly own: Lease;
  readonly host: HostInterface;
  /** This host's key pair for an encrypted tunnel, whose public key is in its lease; null if there is none. */
  readonly keyPair: TunnelInput['keyPair'];
  /** The selected paths by subnet of the peer. */
  readonly paths: ReadonlyMap<Cidr, SelectedPath>;
  /** Left out if every direct path leads to a public address. */
  readonly localAddresses?: LocalAddresses;
  /** The next hops of the peers on our L2, whether or not the configuration has direct paths. */
  readonly onLink: ReadonlySet<Ip>;
  /** The MACs of peers on the same L2, by next hop; null if a peer's packets are accepted from any MAC. */
  readonly macs: ReadonlyMap<Ip, Mac | null>;
  /** The further MACs of peers that have a balancing bond, by next hop. */
  readonly bondMacs?: ReadonlyMap<Ip, readonly Mac[]>;
  /** The interfaces that the containers of this host are behind, by subnet. */
  readonly bridges: ReadonlyMap<Cidr, string>;
  readonly engine: FirewallEngine | null;
  /** Subnets of peers for which the packets are counted. */
  readonly counted: readonly Cidr[];
  /** Left out on a host that takes part in no named network. */
  readonly named?: NamedState;
  /** The address families in which the firewall cannot check who sends. Left out if there are none. */
  readonly unfiltered?: readonly Family[];
  /** True while the tunnel for forwarded ports lacks its table, and so must not exist. */
  readonly isTransitUnfiltered?: boolean;
  /** The addresses of an entry that reply by a routing table of their own. */
  readonly sourceRoutes?: readonly SourceRoute[];
  readonly options: Pick<
    AgentOptions,
    'ipMasq' | 'ipMasqFullyRandomDisable' | 'iptablesForwardRules' | 'fastPath'
  >;
}

/** The state of named networks on this host. */
export interface NamedState {
  /** The networks that the firewall has to isolate. */
  readonly placed: readonly PlacedNetwork[];
  /** The ids of the networks that get routes to peers. */
  readonly routed: ReadonlySet<string>;
  /** Like `HostState.macs`, but a peer without an entry is not accepted on a link that has MACs. */
  readonly macs: ReadonlyMap<Ip, Mac | null>;
  /** The interfaces that have no MAC. */
  readonly linksWithoutMac: ReadonlySet<string>;
}

export interface Rendered {
  readonly kernel: DesiredState;
  /** The firewall's configuration; null with the alloc backend, which has no tsflannel rules. */
  readonly firewall: FirewallConfig | null;
  readonly subnetFile: SubnetFile;
}

/**
 * The desired state. The kernel's and the firewall's part are computed when they are read: both grow with the number of
 * peers, and most callers need only one.
 */
export function render(state: HostState): Rendered {
  const { leases, own, paths, options } = state;
  const { config } = leases;
  const host = withKnownAddresses(state.host, own);
  return {
    get kernel() {
      const routed = leases.networks?.list.filter(({ id }) => state.named?.routed.has(id)) ?? [];
      const kernel = renderKernel(
        leases,
        host,
        paths,
        state.keyPair,
        routed.map(({ range }) => range),
        state.localAddresses,
        state.unfiltered,
      );
      return withTransit(kernel, transitOf(state), state.sourceRoutes);
    },
    get firewall() {
      return config.Backend.Type === 'alloc' ? null : renderFirewall({ ...state, host });
    },
    subnetFile: {
      config,
      subnet: own.subnet,
      ipv6Subnet: own.ipv6Subnet,
      mtu: containerMtu(config, host.mtu),
      ipMasq: options.ipMasq,
    },
  };
}

function transitOf({ leases, unfiltered, isTransitUnfiltered }: HostState): TransitLayout | null {
  return isTransitUnfiltered || unfiltered?.includes(4) ? null : transitLayout(leases);
}

/**
 * Fills in the addresses that an interface has lost for now, such as its IPv6 ones after the link was down. Peers still
 * send to those addresses, so the devices and rules that contain them have to stay.
 */
export function withKnownAddresses(host: HostInterface, { attributes }: Lease): HostInterface {
  const { publicIp, publicIpv6, interfaceIp } = attributes;
  return {
    ...host,
    address: host.address ?? interfaceIp ?? publicIp,
    address6: host.address6 ?? publicIpv6,
  };
}

/** The desired state of the kernel. A peer without an entry in `paths` gets no route. `ranges` are the named networks to route. */
export function renderKernel(
  snapshot: LeaseSnapshot<NetworkConfig>,
  host: HostInterface,
  paths: ReadonlyMap<Cidr, SelectedPath>,
  keyPair: TunnelInput['keyPair'] = null,
  ranges: readonly Cidr[] = [],
  localAddresses?: LocalAddresses,
  unfiltered: readonly Family[] = [],
): DesiredState {
  // Without a subnet there is nothing to send from. The alloc backend leases subnets and leaves the kernel to others.
  if (snapshot.own === null || snapshot.config.Backend.Type === 'alloc') return NOTHING_DESIRED;
  const { config, own, peers, draining = [] } = snapshot;
  const families = FAMILIES.filter((family) => subnetOf(own, family) !== null);
  const sides = families.flatMap((family) => peers.flatMap((lease) => leaseSide(lease, family) ?? []));
  const tunnel = tunnelOf(config);
  // An unused tunnel gets its entries too, so that it can be probed and packets can switch to it at once.
  const reachable = sides.filter(
    ({ subnet }) => tunnel && paths.get(subnet)?.mtus[tunnel.kind] !== undefined,
  );
  const slices = peerSlices(snapshot, ranges);
  const { hops, ...entries } =
    tunnel?.kernelState({ own, host, keyPair, peers, reachable, slices, unfiltered }) ?? NO_TUNNEL;

  /** The next hop on each kind of path; undefined where the configuration has no such path. */
  function hopsTo(side: LeaseSide): Record<PathKind, Hop | undefined> {
    // `paths` may date from a configuration that allowed clear text, so the present one is asked again.
    const direct = {
      via: nextHop(side, localAddresses),
      iface: host.iface,
      onlink: false,
      deviceMtu: host.mtu,
    };
    return {
      direct: tunnel?.isMandatory ? undefined : direct,
      vxlan: hops.get(side.subnet),
      wireguard: hops.get(side.subnet),
    };
  }

  const addresses: InterfaceAddress[] = [];
  const routes: Route[] = [];
  const rules: Rule[] = [];
  for (const family of FAMILIES) {
    const subnet = subnetOf(own, family);
    if (subnet === null) continue;
    // The kernel replies to probes at the base address. Draining subnets keep theirs, because peers still probe it.
    const iface = entries.devices.find(({ local }) => ipFamily(local) === family)?.name ?? 'lo';
    for (const held of [subnet, ...draining.flatMap((lease) => subnetOf(lease, family) ?? [])])
      addresses.push({ iface, address: hostCidr(cidrBase(held)) });
    const base = cidrBase(subnet);
    for (const side of sides) {
      const path = side.family === family ? paths.get(side.subnet) : undefined;
      if (path !== undefined)
        routes.push(...peerRoutes(side.subnet, slices.get(side.subnet) ?? [], path, hopsTo(side), base));
    }
    const probes = family === 6 ? PROBE_RULES : [];
    rules.push(...probes);
    const network = subnetRange(config, family)?.network;
    if (network === undefined) continue;
    rules.push(networkRule(family, network));
    // The IPv6 probe tables need the unreachable route too. Without it, a probe that finds no route there would fall through
    // to the main table and test the path in use instead. The route covers only the container network, because the outer
    // packets of a tunnel probe have the same firewall mark and must still be routed to the peer's public address.
    routes.push(
      ...[MAIN_TABLE, ...probes.map(({ table }) => table)].map((table) => unreachable(network, table)),
    );
  }
  // The kernel tries routing rules one by one for each packet, so adjacent ranges share one.
  for (const range of mergeCidrs(ranges)) {
    rules.push(networkRule(4, range));
    routes.push(unreachable(range, MAIN_TABLE));
  }
  // Proxy ARP responds only for addresses that are routed through another interface. NAT and DNS take the packets before they get there.
  for (const { id, range, internal } of snapshot.networks?.list ?? []) {
    const pool = snapshot.networks?.withServices?.includes(id) ? [servicePool(range)] : [];
    const virtual = internal ? [...pool, hostCidr(dnsAddressOf(range))] : pool;
    if (ranges.includes(range))
      routes.push(...virtual.map((dst) => unicast(MAIN_TABLE, dst, LOOPBACK, null, null)));
  }
  return { ...entries, addresses, routes, sources: directSources(config, own, host), rules };
}

/** The addresses from which peers accept this host's own packets on the direct path, best first. */
function directSources(config: NetworkConfig, own: Lease, host: HostInterface): readonly Ip[] {
  const { publicIp, publicIpv6 } = own.attributes;
  // In an encrypted network, peers on the LAN prove a private address of the interface, and accept clear text only from it.
  const isProved = config.WireGuard?.Mode === 'ipv4' && host.address !== null && isPrivate(host.address);
  const ipv4 = isProved ? [host.address, publicIp] : [publicIp, host.address];
  return [...new Set([...ipv4, publicIpv6, host.address6])].filter((ip) => ip !== null);
}

const LOOPBACK: Hop = { via: null, iface: 'lo', onlink: false, deviceMtu: 65_536 };
const NO_TUNNEL: TunnelState = { devices: [], neighbours: [], fdb: [], hops: new Map() };

/**
 * The routes to a peer's subnet. Each possible path has a route for its probes, which leads to
 * the subnet's base address, at which the peer's kernel replies. The selected path also has the routes for containers:
 * to the subnet, and to the peer's slices of named networks.
 */
function peerRoutes(
  subnet: Cidr,
  slices: readonly Cidr[],
  selected: SelectedPath,
  hops: Readonly<Record<PathKind, Hop | undefined>>,
  ownBase: Ip,
): readonly Route[] {
  const base = hostCidr(cidrBase(subnet));
  // An IPv4 probe whose route is missing must not take the route of the containers, which a shorter prefix would not prevent.
  const routes = (cidrFamily(subnet) === 4 ? Object.values(PROBE_ROUTING) : []).map((routing) =>
    forProbes(routing, unreachable(base, MAIN_TABLE)),
  );
  for (const kind of PATH_KINDS) {
    const [hop, mtu] = [hops[kind], selected.mtus[kind]];
    if (hop === undefined || mtu === undefined) continue;
    // The host's own packets enter a tunnel with the base address of its subnet as their source, so that the replies
    // come back through the tunnel. Direct routes do not take it: ICMP errors would be sent from it, and a traceroute
    // would not show the host's own address. They get that address where they need it (kernel/route-sources.ts).
    const src = kind === 'direct' ? null : ownBase;
    routes.push(forProbes(PATH_TRAITS[kind].probes, unicast(MAIN_TABLE, base, hop, src, null)));
    // Without an MTU in the route, hosts with unequal jumbo frames on one LAN lose every large packet silently.
    for (const dst of kind === selected.kind ? [subnet, ...slices] : [])
      routes.push(unicast(MAIN_TABLE, dst, hop, src, mtu < hop.deviceMtu ? mtu : null));
  }
  return routes;
}

/** A route by way of `hop`. The fields are named one by one, because an object spread is many times slower. */
function unicast(
  table: number,
  dst: Cidr,
  { via, iface, onlink }: Hop,
  src: Ip | null,
  mtu: number | null,
): Route {
  return { table, dst, type: 'unicast', via, iface, onlink, src, mtu, metric: ROUTE_METRIC };
}

/** Restricts a route to the probes of one path, and their replies. */
function forProbes({ tos, table }: ProbeRouting, route: Route): Route {
  return cidrFamily(route.dst) === 4 ? { ...route, table: LOCAL_TABLE, tos } : { ...route, table };
}

const PROBE_RULES: readonly Rule[] = Object.values(PROBE_ROUTING).map(({ priority, mark, table }) => ({
  family: 6,
  priority,
  to: null,
  mark,
  mask: PROBE_MARK_MASK,
  table,
}));

/**
 * The rule that makes packets to containers use the main table, where our routes are, before any foreign table. A VPN's
 * table may have a wider route that matches, and a table for source-based routing has only its gateway. The first IPv4
 * rule of a host slows down all its route lookups until it reboots, so ours is never the first.
 */
function networkRule(family: Family, to: Cidr): Rule {
  const rule = { family, priority: RULE_PRIORITY_NETWORK, to, mark: 0, mask: 0, table: MAIN_TABLE };
  return family === 4 ? { ...rule, onlyBesideForeign: true } : rule;
}

/** An unreachable route, which keeps packets for unleased subnets from leaving by the default gateway. */
function unreachable(dst: Cidr, table: number): Route {
  return {
    table,
    dst,
    type: 'unreachable',
    via: null,
    iface: null,
    onlink: false,
    src: null,
    mtu: null,
    metric: LAST_RESORT_METRIC,
  };
}

function renderFirewall(state: HostState): FirewallConfig {
  const { host, engine, counted, options } = state;
  const tunnel = tunnelOf(state.leases.config);
  return {
    families: FAMILIES.flatMap((family) => firewallFamily(state, tunnel, family) ?? []),
    iface: host.iface,
    ...(host.uplinks && { uplinks: host.uplinks }),
    ...(host.areUplinksAssumed && { areUplinksAssumed: true }),
    peers: FAMILIES.flatMap((family) => peerSources(state, tunnel, family)),
    clamps: renderClamps(state),
    counted,
    hasProbes: true,
    engine,
    ipMasq: options.ipMasq,
    randomFully: !options.ipMasqFullyRandomDisable,
    forwardRules: options.iptablesForwardRules,
    ...((options.fastPath ?? state.leases.config.FastPath) && { fastPath: true }),
  };
}

/** The firewall's configuration for one address family; null if this host has no subnet of the family. */
function firewallFamily(state: HostState, tunnel: Tunnel | null, family: Family): FirewallFamily | null {
  const { leases, own, bridges, onLink, named } = state;
  const subnet = subnetOf(own, family);
  if (subnet === null) return null;
  const { config, draining = [], memberIps } = leases;
  const left = draining.flatMap((lease) => subnetOf(lease, family) ?? []);
  const bridge = bridges.get(subnet);
  const behindNat = leases.peers.filter(({ attributes }) => attributes.behindNat);
  const natAddresses = [
    ...new Set(behindNat.flatMap((peer) => leaseSide(peer, family)?.publicIp ?? [])),
  ].sort(compareIp);
  // On a direct path, a peer's own programs send from its local address.
  const neighbours = [...(state.localAddresses?.values() ?? [])].filter((ip) => onLink.has(ip));
  const allowedSources = config.AllowedSources?.filter((range) => cidrFamily(range) === family) ?? [];
  const relay = firewallRelay(leases, own, family);
  const transit = family === 4 ? transitOf(state) : null;
  return {
    network: subnetRange(config, family)?.network ?? subnet,
    subnet,
    ...(left.length > 0 && { draining: left }),
    ...(bridge !== undefined && { bridge }),
    base: cidrBase(subnet),
    ...(natAddresses.length > 0 && !tunnel?.isEncrypted && { natAddresses }),
    memberIps: [...new Set([...memberIps, ...neighbours])].filter((ip) => !isPlaceholder(ip)),
    ...(allowedSources.length > 0 && { allowedSources }),
    tunnel: tunnel?.firewall(family) ?? null,
    ...(tunnel?.isEncrypted && {
      clearTextPeers: tunnel.isMandatory
        ? []
        : [...onLink].filter((ip) => ipFamily(ip) === family).sort(compareIp),
    }),
    ...(family === 4 && named && leases.networks && { named: firewallNetworks(state, named, tunnel) }),
    ...(relay !== null && { relay }),
    ...(transit !== null && { transit: firewallTransit(transit) }),
  };
}

/** The named networks for the firewall. A peer's slices have the sources and the clamp of its subnet. */
function firewallNetworks(state: HostState, named: NamedState, tunnel: Tunnel | null): FirewallNetworks {
  const holders = holdersOf(state.leases);
  const clamps = new Map(renderClamps(state).map(({ subnet, mtu }) => [subnet, mtu]));
  return {
    local: named.placed.map(({ network, slice }) => ({
      bridge: bridgeOf(network),
      range: network.range,
      slice,
      internal: network.internal,
      ...(network.hostAccess && { hostAccess: hasHostAccess(network, state.own.nodeId) }),
      ...(network.policy === 'enforce' && { policy: network.policy }),
      ...(network.egress === 'internet' && { egress: network.egress, allowTo: network.allowTo ?? [] }),
    })),
    holders: holders.flatMap(({ side, slot }) => {
      const { subnet } = side;
      const hop = nextHop(side, state.localAddresses);
      const resolved = named.macs.get(hop);
      const macs = resolved === undefined ? [] : withBondMacs(state, hop, resolved);
      const direct = directLinks(state, tunnel, side).flatMap((iface) =>
        (named.linksWithoutMac.has(iface) ? [null] : macs).map((mac) => ({ slot, subnet, iface, mac })),
      );
      const tunnelled = tunnel?.source(side);
      return tunnelled ? [...direct, { slot, ...tunnelled }] : direct;
    }),
    clamps: holders.flatMap(({ side, slot }) => {
      const mtu = clamps.get(side.subnet);
      return mtu === undefined ? [] : { slot, mtu };
    }),
  };
}

/** Adds the MACs of a peer's bond to the one that ARP gave. Sorted, because balance-alb gives ARP each of them in turn. */
function withBondMacs({ bondMacs }: HostState, hop: Ip, mac: Mac | null): readonly (Mac | null)[] {
  const further = bondMacs?.get(hop);
  return mac === null || further === undefined ? [mac] : [...new Set([mac, ...further])].sort();
}

/** The interfaces on which a peer's packets may arrive without a tunnel. */
function directLinks(
  { host, onLink, localAddresses }: HostState,
  tunnel: Tunnel | null,
  side: LeaseSide,
): readonly string[] {
  return onLink.has(nextHop(side, localAddresses)) && !tunnel?.isMandatory
    ? [host.iface, ...(host.siblings ?? [])]
    : [];
}

/**
 * The interfaces and MACs from which the firewall accepts each peer's packets. All paths are accepted, because the
 * peer may switch before this host does. The L2 is accepted even if the configuration sends everything through the
 * tunnel, because a peer whose agent is busy or down still follows the previous configuration. Only a network that
 * encrypts everything accepts nothing from the L2.
 */
function peerSources(state: HostState, tunnel: Tunnel | null, family: Family): readonly PeerSource[] {
  const { leases, macs } = state;
  return leases.peers.flatMap((peer) => {
    const side = leaseSide(peer, family);
    if (side === null) return [];
    const { subnet } = side;
    const hop = nextHop(side, state.localAddresses);
    const accepted = withBondMacs(state, hop, macs.get(hop) ?? null);
    const direct: readonly PeerSource[] = directLinks(state, tunnel, side).flatMap((iface) =>
      accepted.map((mac) => ({ subnet, iface, mac })),
    );
    return direct.concat(tunnel?.source(side) ?? []);
  });
}

/**
 * The MSS clamps: one for each peer whose path has a smaller MTU than our containers. A provisional path gets none,
 * because it is replaced in a moment; meanwhile the kernel tells senders the MTU by ICMP.
 */
export function renderClamps({ leases, host, paths }: HostState): readonly Clamp[] {
  const full = containerMtu(leases.config, host.mtu);
  return [...paths].flatMap(([subnet, { kind, mtus, isProvisional }]) => {
    const mtu = kind === null || isProvisional === true ? undefined : mtus[kind];
    return mtu === undefined || mtu >= full ? [] : [{ subnet, mtu }];
  });
}
