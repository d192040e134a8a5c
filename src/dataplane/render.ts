/**
 * Computes the complete desired state of a host from the leases of its cluster: routes, devices and neighbours in the
 * kernel, the rules of the firewall, and subnet.env. The data plane applies the result, and the doctor compares the
 * kernel with it. Pure.
 */

import { isPlaceholder } from '../cluster/state/address-claims.ts';
import { type Lease, type LeaseSnapshot, leaseSide, subnetOf } from '../cluster/state/lease.ts';
import type { AgentOptions } from '../config/agent-options.ts';
import { type NetworkConfig, subnetRange } from '../config/network-config.ts';
import { type Cidr, cidrBase, cidrFamily, hostCidr } from '../lib/net/cidr.ts';
import { compareIp, FAMILIES, type Family, type Ip, ipFamily } from '../lib/net/ip.ts';
import type { Mac } from '../lib/net/mac.ts';
import {
  type DesiredState,
  type FdbEntry,
  type InterfaceAddress,
  type Neighbour,
  NOTHING_DESIRED,
  type Route,
  type Rule,
  type VxlanDevice,
  WIREGUARD_DEVICE,
  type WireguardDevice,
} from '../linux/desired-state.ts';
import {
  LAST_RESORT_METRIC,
  MAIN_TABLE,
  PROBE_MARK_DIRECT,
  PROBE_MARK_MASK,
  PROBE_MARK_TUNNEL,
  PROBE_TABLE_DIRECT,
  PROBE_TABLE_TUNNEL,
  ROUTE_METRIC,
  RULE_PRIORITY_DIRECT,
  RULE_PRIORITY_NETWORK,
  RULE_PRIORITY_TUNNEL,
} from '../linux/ownership.ts';
import type { SubnetFile } from '../runtime/subnet-file.ts';
import { vxlanInUse } from './backend.ts';
import type {
  Clamp,
  FirewallConfig,
  FirewallEngine,
  FirewallFamily,
  PeerSource,
} from './firewall/firewall.ts';
import type { HostInterface } from './interface/interface-selection.ts';
import { containerMtu } from './mtu.ts';
import type { SelectedPath } from './paths/path-setup.ts';
import { vxlanDevice, vxlanDeviceName, vxlanEntries } from './vxlan.ts';
import { wireguardDevice } from './wireguard.ts';

/** The input of `render`: the leases, and the current state of this host and of its paths to peers. */
export interface HostState {
  readonly leases: LeaseSnapshot<NetworkConfig>;
  /** This host's own lease. */
  readonly own: Lease;
  readonly host: HostInterface;
  /** This host's WireGuard key pair, whose public key is in its lease; null if there is none. */
  readonly keyPair: WireguardDevice['keyPair'];
  /** The chosen paths by subnet of the peer. */
  readonly paths: ReadonlyMap<Cidr, SelectedPath>;
  /** The public addresses of the peers on our L2, whether or not the configuration has direct paths. */
  readonly onLink: ReadonlySet<Ip>;
  /** The MACs of peers on the same L2, by public address; null if a peer's packets are accepted from any MAC. */
  readonly macs: ReadonlyMap<Ip, Mac | null>;
  /** The interfaces that the containers of this host are behind, by subnet. */
  readonly bridges: ReadonlyMap<Cidr, string>;
  readonly engine: FirewallEngine | null;
  /** Subnets of peers for which the packets are counted. */
  readonly counted: readonly Cidr[];
  readonly options: Pick<
    AgentOptions,
    'ipMasq' | 'ipMasqFullyRandomDisable' | 'iptablesForwardRules' | 'fastPath'
  >;
}

export interface Rendered {
  readonly kernel: DesiredState;
  /** The firewall's configuration; null with the alloc backend, which has no rules of ours. */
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
      return renderKernel(leases, host, paths, state.keyPair);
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

/** The desired state of the kernel. A peer without an entry in `paths` gets no route. */
export function renderKernel(
  snapshot: LeaseSnapshot<NetworkConfig>,
  host: HostInterface,
  paths: ReadonlyMap<Cidr, SelectedPath>,
  keyPair: WireguardDevice['keyPair'] = null,
): DesiredState {
  // Without a subnet there is nothing to send from. The alloc backend leases subnets and leaves the kernel to others.
  if (snapshot.own === null || snapshot.config.Backend.Type === 'alloc') return NOTHING_DESIRED;
  const { config, peers } = snapshot;
  const wireguard = config.WireGuard && wireguardDevice(config.WireGuard, keyPair, peers, host.mtu);
  const states = FAMILIES.map((family) => kernelFamily(family, snapshot, host, paths, wireguard));
  return {
    ...(wireguard && { wireguard }),
    devices: states.flatMap(({ devices }) => devices),
    addresses: states.flatMap(({ addresses }) => addresses),
    routes: states.flatMap(({ routes }) => routes),
    rules: states.flatMap(({ rules }) => rules),
    neighbours: states.flatMap(({ neighbours }) => neighbours),
    fdb: states.flatMap(({ fdb }) => fdb),
  };
}

function kernelFamily(
  family: Family,
  { own, draining = [], peers, config }: LeaseSnapshot<NetworkConfig>,
  host: HostInterface,
  paths: ReadonlyMap<Cidr, SelectedPath>,
  wireguard: WireguardDevice | undefined,
): DesiredState {
  const subnet = own === null ? null : subnetOf(own, family);
  if (own === null || subnet === null) return NOTHING_DESIRED;
  const vxlan = vxlanInUse(config);
  const device = vxlan && vxlanDevice(vxlan, own, host, family);
  // The host's own packets enter a tunnel with the base address of its subnet as their source. The answers then come
  // back through the tunnel, and WireGuard would accept no address from outside the lease.
  const src = cidrBase(subnet);
  const fdb = new Map<Mac, FdbEntry>();
  const neighbours: Neighbour[] = [];
  const routes: Route[] = [];
  for (const peer of peers.flatMap((lease) => leaseSide(lease, family) ?? [])) {
    const path = paths.get(peer.subnet);
    if (path === undefined) continue;
    // No direct routes if everything is encrypted: the paths may date from a configuration that allowed clear text.
    if (config.Encryption !== 'wireguard') {
      // Direct routes get no preferred source address. ICMP errors would be sent from that address, so a traceroute
      // would not show the host's own address.
      const hop = { via: peer.publicIp, iface: host.iface, onlink: false, src: null };
      routes.push(...pathRoutes(peer.subnet, path, 'direct', hop, host.mtu));
    }
    if (wireguard !== undefined) {
      const hop = { via: null, iface: wireguard.name, onlink: false, src };
      routes.push(...pathRoutes(peer.subnet, path, 'tunnel', hop, wireguard.mtu));
    }
    const entries = device && vxlanEntries(device, peer);
    if (device === null || entries === null || path.mtus.tunnel === null) continue;
    // An unused tunnel gets its entries too, so that it can be probed and packets can switch to it at once.
    neighbours.push(entries.neighbour);
    // FDB entries are keyed by MAC: a host that changes its subnet has two leases for a while, but one device.
    fdb.set(entries.fdb.mac, entries.fdb);
    const hop = { via: entries.neighbour.ip, iface: device.name, onlink: family === 4, src };
    routes.push(...pathRoutes(peer.subnet, path, 'tunnel', hop, device.mtu));
  }
  const probes = probeRules(family);
  const network = subnetRange(config, family)?.network;
  const rules = network === undefined ? probes : [...probes, networkRule(family, network)];
  // The probe tables need the unreachable route too. Without it, a probe that finds no route there would fall through
  // to the main table and test the path in use instead. The route covers only the container network, because the outer
  // packets of a tunnel probe have the same firewall mark and must still be routed to the peer's public address.
  const tables = [MAIN_TABLE, ...probes.map(({ table }) => table)];
  if (network !== undefined) routes.push(...tables.map((table) => unreachable(network, table)));
  const devices = device === null ? [] : [device];
  // Subnets that this host is moving away from (draining) keep their base address, because peers still probe it.
  const left = draining.flatMap((lease) => subnetOf(lease, family) ?? []);
  const addresses = [subnet, ...left].map((one) => baseAddress(one, device));
  return { devices, addresses, routes, rules, neighbours, fdb: [...fdb.values()] };
}

/** The next hop of a route. */
type Hop = Pick<Route, 'via' | 'iface' | 'onlink' | 'src'>;

/**
 * The routes for one possible path to a peer's subnet. The route for probes is always there: it is in the path's own
 * table and leads to the subnet's base address, at which the peer's kernel answers. The route for containers is added
 * only if this path is selected.
 */
function pathRoutes(
  subnet: Cidr,
  chosen: SelectedPath,
  kind: 'direct' | 'tunnel',
  hop: Hop,
  deviceMtu: number,
): readonly Route[] {
  const mtu = chosen.mtus[kind];
  if (mtu === null) return [];
  const table = kind === 'direct' ? PROBE_TABLE_DIRECT : PROBE_TABLE_TUNNEL;
  const probe = unicast(table, hostCidr(cidrBase(subnet)), hop, null);
  if (chosen.kind !== kind) return [probe];
  // Without an MTU in the route, hosts with unequal jumbo frames on one L2 lose every large packet silently.
  return [probe, unicast(MAIN_TABLE, subnet, hop, mtu < deviceMtu ? mtu : null)];
}

/** A route by way of `hop`. The fields are named one by one, because an object spread is many times slower. */
function unicast(table: number, dst: Cidr, { via, iface, onlink, src }: Hop, mtu: number | null): Route {
  return { table, dst, type: 'unicast', via, iface, onlink, src, mtu, metric: ROUTE_METRIC };
}

function probeRules(family: Family): readonly Rule[] {
  const rule = { family, to: null, mask: PROBE_MARK_MASK };
  return [
    { ...rule, priority: RULE_PRIORITY_DIRECT, mark: PROBE_MARK_DIRECT, table: PROBE_TABLE_DIRECT },
    { ...rule, priority: RULE_PRIORITY_TUNNEL, mark: PROBE_MARK_TUNNEL, table: PROBE_TABLE_TUNNEL },
  ];
}

/**
 * The rule that makes packets to containers use the main table, where our routes are, before any foreign table. A VPN's
 * table may have a wider route that matches, and a table for source-based routing has only its gateway.
 */
function networkRule(family: Family, to: Cidr): Rule {
  return { family, priority: RULE_PRIORITY_NETWORK, to, mark: 0, mask: 0, table: MAIN_TABLE };
}

/** The first address of the subnet, at which this host's kernel answers probes. */
function baseAddress(own: Cidr, device: VxlanDevice | null): InterfaceAddress {
  return { iface: device?.name ?? 'lo', address: hostCidr(cidrBase(own)) };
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
  return {
    families: FAMILIES.flatMap((family) => firewallFamily(state, family) ?? []),
    iface: host.iface,
    peers: FAMILIES.flatMap((family) => peerSources(state, family)),
    clamps: renderClamps(state),
    counted,
    probes: { directMark: PROBE_MARK_DIRECT, tunnelMark: PROBE_MARK_TUNNEL, mask: PROBE_MARK_MASK },
    engine,
    ipMasq: options.ipMasq,
    randomFully: !options.ipMasqFullyRandomDisable,
    forwardRules: options.iptablesForwardRules,
    ...(options.fastPath && { fastPath: true }),
  };
}

/** The firewall's configuration for one address family; null if this host has no subnet of the family. */
function firewallFamily({ leases, own, bridges, onLink }: HostState, family: Family): FirewallFamily | null {
  const subnet = subnetOf(own, family);
  if (subnet === null) return null;
  const { config, draining = [], memberIps } = leases;
  const left = draining.flatMap((lease) => subnetOf(lease, family) ?? []);
  const bridge = bridges.get(subnet);
  const allowedSources = config.AllowedSources?.filter((range) => cidrFamily(range) === family) ?? [];
  return {
    network: subnetRange(config, family)?.network ?? subnet,
    subnet,
    ...(left.length > 0 && { draining: left }),
    ...(bridge !== undefined && { bridge }),
    base: cidrBase(subnet),
    memberIps: memberIps.filter((ip) => !isPlaceholder(ip)),
    ...(allowedSources.length > 0 && { allowedSources }),
    vxlan: vxlanOf(config, family),
    ...(config.Encryption && {
      wireguard: {
        device: WIREGUARD_DEVICE,
        directPeers:
          config.Encryption === 'sites'
            ? [...onLink].filter((ip) => ipFamily(ip) === family).sort(compareIp)
            : [],
      },
    }),
  };
}

function vxlanOf(config: NetworkConfig, family: Family): FirewallFamily['vxlan'] {
  const backend = vxlanInUse(config);
  if (backend === null) return null;
  const { VNI: vni, Port: port } = backend;
  return { device: vxlanDeviceName(vni, family), vni, port };
}

/**
 * The interfaces and MACs from which the firewall accepts each peer's packets. Both paths are accepted, because the
 * peer may switch before this host does. The L2 is accepted even if the configuration sends everything through the
 * tunnel, because a peer whose agent is busy or down still follows the previous configuration. Only a network that
 * encrypts everything accepts nothing from the L2.
 */
function peerSources({ leases, host, onLink, macs }: HostState, family: Family): readonly PeerSource[] {
  const tunnel = vxlanOf(leases.config, family);
  const { Encryption: encryption } = leases.config;
  return leases.peers.flatMap((peer) => {
    const side = leaseSide(peer, family);
    if (side === null) return [];
    const { subnet, publicIp } = side;
    const mac = side.vxlan?.VtepMAC;
    const links =
      onLink.has(publicIp) && encryption !== 'wireguard' ? [host.iface, ...(host.siblings ?? [])] : [];
    return [
      ...links.map((iface) => ({ subnet, iface, mac: macs.get(publicIp) ?? null })),
      ...(tunnel !== null && mac !== undefined ? [{ subnet, iface: tunnel.device, mac }] : []),
      ...(encryption === undefined ? [] : [{ subnet, iface: WIREGUARD_DEVICE, mac: null }]),
    ];
  });
}

/**
 * The MSS clamps: one for each peer whose path has a smaller MTU than our containers. A provisional path gets none,
 * because it is replaced in a moment; meanwhile the kernel tells senders the MTU by ICMP.
 */
export function renderClamps({ leases, host, paths }: HostState): readonly Clamp[] {
  const full = containerMtu(leases.config, host.mtu);
  return [...paths].flatMap(([subnet, { kind, mtus, isProvisional }]) => {
    const mtu = kind === null || isProvisional === true ? null : mtus[kind];
    return mtu === null || mtu >= full ? [] : [{ subnet, mtu }];
  });
}
