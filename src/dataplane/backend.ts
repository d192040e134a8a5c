/**
 * Computes the desired kernel state from the leases, this host's interface and the chosen paths. This is the one place
 * that knows what a backend type means for the kernel. Pure; each call returns the complete state.
 */
import {
  type BackendConfig,
  type HostGwBackend,
  type NetworkConfig,
  networkFamilies,
  subnetRange,
  type VxlanBackend,
} from '../config/network-config.ts';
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
} from '../kernel/desired-state.ts';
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
} from '../kernel/ownership.ts';
import { type Cidr, cidrBase, hostCidr } from '../net/cidr.ts';
import { FAMILIES, type Family } from '../net/ip.ts';
import type { Mac } from '../net/mac.ts';
import type { HostInterface } from '../path/interface-selection.ts';
import type { ChosenPath, LinkMtus } from '../path/path-setup.ts';
import { type LeaseSnapshot, leaseSide, subnetOf } from '../state/lease.ts';
import { outerMtu, VXLAN_OVERHEAD_BYTES, vxlanDevice, vxlanDeviceName, vxlanEntries } from './vxlan.ts';
import { wireguardDevice, wireguardMtu } from './wireguard.ts';

/** The desired state of the kernel. A peer without an entry in `paths` gets no route. */
export function desired(
  snapshot: LeaseSnapshot<NetworkConfig>,
  host: HostInterface,
  paths: ReadonlyMap<Cidr, ChosenPath>,
  keyPair: WireguardDevice['keyPair'] = null,
): DesiredState {
  // Without a subnet there is nothing to send from. The alloc backend leases subnets and leaves the kernel to others.
  if (snapshot.own === null || snapshot.config.Backend.Type === 'alloc') return NOTHING_DESIRED;
  const { config, peers } = snapshot;
  const wireguard = config.WireGuard && wireguardDevice(config.WireGuard, keyPair, peers, host.mtu);
  const states = FAMILIES.map((family) => desiredIn(family, snapshot, host, paths, wireguard));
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

function desiredIn(
  family: Family,
  { own, draining = [], peers, config }: LeaseSnapshot<NetworkConfig>,
  host: HostInterface,
  paths: ReadonlyMap<Cidr, ChosenPath>,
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
      // No preferred source: ICMP errors would come from it, and a traceroute would not show the host's own address.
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
  // The probe tables need the unreachable route, too: a probe that finds no route there would go on to the main table, and
  // would prove the path that is in use. The route covers the network only, because the outer packets of a probe through
  // the tunnel carry the mark as well and must find the peer's address.
  const tables = [MAIN_TABLE, ...probes.map(({ table }) => table)];
  if (network !== undefined) routes.push(...tables.map((table) => unreachable(network, table)));
  const devices = device === null ? [] : [device];
  // Draining subnets keep their base address, because peers still probe them.
  const left = draining.flatMap((lease) => subnetOf(lease, family) ?? []);
  const addresses = [subnet, ...left].map((one) => baseAddress(one, device));
  return { devices, addresses, routes, rules, neighbours, fdb: [...fdb.values()] };
}

/**
 * The routes of one possible path to a peer's subnet. Probes have a route in the path's own table, whichever path is
 * chosen; it leads to the base address, at which the peer's kernel answers. Containers get a route if this path is chosen.
 */
function pathRoutes(
  subnet: Cidr,
  chosen: ChosenPath,
  kind: 'direct' | 'tunnel',
  hop: Pick<Route, 'via' | 'iface' | 'onlink' | 'src'>,
  deviceMtu: number,
): readonly Route[] {
  const mtu = chosen.mtus[kind];
  if (mtu === null) return [];
  const route = { type: 'unicast', ...hop, metric: ROUTE_METRIC } as const;
  const table = kind === 'direct' ? PROBE_TABLE_DIRECT : PROBE_TABLE_TUNNEL;
  const probe = { ...route, table, dst: hostCidr(cidrBase(subnet)), mtu: null };
  if (chosen.kind !== kind) return [probe];
  // Without an MTU in the route, hosts with unequal jumbo frames on one L2 lose every large packet silently.
  return [probe, { ...route, table: MAIN_TABLE, dst: subnet, mtu: mtu < deviceMtu ? mtu : null }];
}

function probeRules(family: Family): readonly Rule[] {
  const rule = { family, to: null, mask: PROBE_MARK_MASK };
  return [
    { ...rule, priority: RULE_PRIORITY_DIRECT, mark: PROBE_MARK_DIRECT, table: PROBE_TABLE_DIRECT },
    { ...rule, priority: RULE_PRIORITY_TUNNEL, mark: PROBE_MARK_TUNNEL, table: PROBE_TABLE_TUNNEL },
  ];
}

/**
 * The rule that routes packets to containers by the main table, where our routes are, before other tables: a VPN's table
 * may have a wider route, and a table for one source address knows only its gateway.
 */
function networkRule(family: Family, to: Cidr): Rule {
  return { family, priority: RULE_PRIORITY_NETWORK, to, mark: 0, mask: 0, table: MAIN_TABLE };
}

/**
 * The MTU of containers in both families, FLANNEL_MTU in subnet.env. With host-gw it is the MTU of the link, and a path
 * with a smaller one has that in its route. Encryption does not change the value, so no container has to be recreated.
 */
export function containerMtu(config: NetworkConfig, linkMtu: number): number {
  const { Backend: backend } = config;
  if (backend.Type !== 'vxlan') return linkMtu;
  const overheads = networkFamilies(config).map((family) => VXLAN_OVERHEAD_BYTES[family]);
  return outerMtu(backend, linkMtu) - Math.max(...overheads);
}

/** The longest packet that the links of both ends let through, for each kind of path. */
export function linkMtus(config: NetworkConfig, ownMtu: number, peerMtu: number, family: Family): LinkMtus {
  const { Backend: backend, WireGuard: wireguard } = config;
  const outer = hasVxlan(backend) ? outerMtu(backend, ownMtu) : ownMtu;
  return {
    direct: Math.min(ownMtu, peerMtu),
    tunnel: wireguard
      ? wireguardMtu(wireguard, ownMtu, peerMtu)
      : Math.min(outer, peerMtu) - VXLAN_OVERHEAD_BYTES[family],
  };
}

/** The tunnel that carries packets of one family; null if the configuration has none. */
export function tunnelOf(
  config: NetworkConfig,
  family: Family,
): { readonly device: string; readonly port: number; readonly outerFamily: Family } | null {
  const { Backend: backend, WireGuard: wireguard } = config;
  if (wireguard !== undefined)
    return {
      device: WIREGUARD_DEVICE,
      port: wireguard.ListenPort,
      outerFamily: wireguard.Mode === 'ipv4' ? 4 : 6,
    };
  if (!hasVxlan(backend)) return null;
  return { device: vxlanDeviceName(backend.VNI, family), port: backend.Port, outerFamily: family };
}

/** The options of the vxlan devices that hosts have; null if the backend has none, or WireGuard takes their place. */
export function vxlanInUse({
  Backend: backend,
  Encryption: encryption,
}: NetworkConfig): HostGwBackend | VxlanBackend | null {
  return encryption === undefined && hasVxlan(backend) ? backend : null;
}

/** Whether a backend has vxlan devices, which leases publish as backendData. */
export function hasVxlan(backend: BackendConfig): backend is HostGwBackend | VxlanBackend {
  return backend.Type === 'vxlan' || (backend.Type === 'host-gw' && backend.Fallback === 'vxlan');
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
