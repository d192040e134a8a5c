/**
 * Computes the complete desired state of a host from the leases of its cluster: routes, devices and
 * neighbours in the kernel, the rules of the firewall, and subnet.env. The data plane applies the result, and
 * the doctor compares the kernel with it. Pure.
 */

import { PATH_KINDS, type PathKind } from '../api/path-kinds.ts';
import { type Lease, type LeaseSide, type LeaseSnapshot, subnetOf } from '../cluster/state/leases/lease.ts';
import { servicePool } from '../cluster/state/networks/service-addresses.ts';
import { dnsAddressOf } from '../config/domain.ts';
import { type NetworkConfig, networksOf, subnetRange } from '../config/network-config.ts';
import { type Cidr, cidrBase, cidrFamily, hostCidr } from '../lib/net/cidr.ts';
import { mergeCidrs } from '../lib/net/cidr-set.ts';
import { FAMILIES, type Family, type Ip, ipFamily } from '../lib/net/ip.ts';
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
import { PROBE_MARK_MASK, PROBE_ROUTING, type ProbeRouting } from '../linux/probes/probe-routing.ts';
import type { SubnetFile } from '../runtime/startup/subnet-file.ts';
import type { FirewallConfig } from './firewall/rules/config.ts';
import { type HostState, transitOf } from './host-state.ts';
import type { HostInterface } from './interface/interface-selection.ts';
import { containerMtu } from './mtu.ts';
import { peerSlices } from './networks/peer-slices.ts';
import { type LocalAddresses, nextHop } from './paths/next-hop.ts';
import { PATH_TRAITS, type SelectedPath } from './paths/path-setup.ts';
import { peerSides } from './peer-sides.ts';
import { renderFirewall } from './render-firewall.ts';
import { withTransit } from './transit/layout.ts';
import type { Hop, TunnelInput, TunnelState } from './tunnels/tunnel.ts';
import { tunnelOf } from './tunnels/tunnel-of.ts';

export interface Rendered {
  readonly kernel: DesiredState;
  /** The firewall's configuration; null with the alloc backend, which has no tsflannel rules. */
  readonly firewall: FirewallConfig | null;
  readonly subnetFile: SubnetFile;
}

/**
 * The desired state. The kernel's and the firewall's part are computed when they are read: both grow with the
 * number of peers, and most callers need only one.
 */
export function render(state: HostState): Rendered {
  const { leases, own, paths, options } = state;
  const { config } = leases;
  const host = withKnownAddresses(state.host, own);
  return {
    get kernel() {
      const routed = leases.networks?.list.filter(({ id }) => state.named?.routed.has(id)) ?? [];
      const kernel = renderKernel({
        snapshot: leases,
        host,
        paths,
        keyPair: state.keyPair,
        ranges: routed.map(({ range }) => range),
        localAddresses: state.localAddresses,
        unfiltered: state.unfiltered,
      });
      return withTransit(kernel, transitOf(state), state.sourceRoutes);
    },
    get firewall() {
      return config.Backend.Type === 'alloc' ? null : renderFirewall({ ...state, host });
    },
    subnetFile: {
      config,
      subnet: own.subnet,
      ipv6Subnet: own.ipv6Subnet,
      mtu: containerMtu(leases, host.mtu),
      ipMasq: options.ipMasq,
    },
  };
}

/**
 * Fills in the addresses that an interface has lost for now, such as its IPv6 ones after the link was down.
 * Peers still send to those addresses, so the devices and rules that contain them have to stay.
 */
export function withKnownAddresses(host: HostInterface, { attributes }: Lease): HostInterface {
  const { publicIp, publicIpv6, interfaceIp } = attributes;
  return {
    ...host,
    address: host.address ?? interfaceIp ?? publicIp,
    address6: host.address6 ?? publicIpv6,
  };
}

interface KernelInput {
  readonly snapshot: LeaseSnapshot<NetworkConfig>;
  readonly host: HostInterface;
  /** The selected paths by subnet of the peer. A peer without an entry gets no route. */
  readonly paths: ReadonlyMap<Cidr, SelectedPath>;
  readonly keyPair?: TunnelInput['keyPair'] | undefined;
  /** The ranges of the named networks to route. */
  readonly ranges?: readonly Cidr[];
  readonly localAddresses?: LocalAddresses | undefined;
  readonly unfiltered?: readonly Family[] | undefined;
}

/** The desired state of the kernel. */
export function renderKernel(input: KernelInput): DesiredState {
  const { snapshot, host, paths, keyPair = null, ranges = [], localAddresses, unfiltered = [] } = input;
  // A host without a subnet has no source address. The alloc backend leaves the kernel to other programs.
  if (snapshot.own === null || snapshot.config.Backend.Type === 'alloc') return NOTHING_DESIRED;

  const { config, own, peers, draining = [] } = snapshot;
  const families = FAMILIES.filter((family) => subnetOf(own, family) !== null);
  const sides = peerSides(peers)
    .map(({ side }) => side)
    .filter(({ family }) => families.includes(family));

  const tunnel = tunnelOf(config);
  // A peer on the direct path gets its tunnel entries too, so that the tunnel can be probed, and packets can
  // switch to it at once.
  const reachable = sides.filter(
    ({ subnet }) => tunnel && paths.get(subnet)?.mtus[tunnel.kind] !== undefined,
  );
  const slices = peerSlices(snapshot, ranges);
  const { hops, ...entries } =
    tunnel?.kernelState({ own, host, keyPair, peers, reachable, slices, unfiltered }) ?? NO_TUNNEL;

  /** The next hop on each kind of path; undefined where the configuration has no such path. */
  function hopsTo(side: LeaseSide): Record<PathKind, Hop | undefined> {
    const direct = {
      via: nextHop(side, localAddresses),
      iface: host.iface,
      onlink: false,
      deviceMtu: host.mtu,
    };
    return {
      // `paths` may date from a configuration that allowed clear text, so check the present one.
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

    // Assign the base address of this host's subnet, because peers probe it. That includes any subnet that the host
    // is moving away from.
    const iface = entries.devices.find(({ local }) => ipFamily(local) === family)?.name ?? 'lo';
    for (const held of [subnet, ...draining.flatMap((lease) => subnetOf(lease, family) ?? [])])
      addresses.push({ iface, address: hostCidr(cidrBase(held)) });

    const base = cidrBase(subnet);
    for (const side of sides) {
      const path = side.family === family ? paths.get(side.subnet) : undefined;
      if (path === undefined) continue;
      routes.push(
        ...peerRoutes({
          subnet: side.subnet,
          slices: slices.get(side.subnet) ?? [],
          selected: path,
          hops: hopsTo(side),
          ownBase: base,
        }),
      );
    }

    const network = networkRouting(snapshot, subnet, family);
    rules.push(...network.rules);
    routes.push(...network.routes);
  }

  // The kernel tries routing rules one by one for each packet, so adjacent ranges share one.
  for (const range of mergeCidrs(ranges)) {
    rules.push(networkRule(4, range));
    routes.push(unreachable(range, MAIN_TABLE));
  }
  routes.push(...virtualAddressRoutes(snapshot, ranges));

  const scope = snapshot.keepsFlannelRules && { networks: networksOf(config) };
  return { ...entries, ...scope, addresses, routes, sources: directSources(config, own, host), rules };
}

/** The routing rules for one family's container network, and the unreachable routes for its unassigned addresses. */
function networkRouting(
  { config, keepsFlannelRules }: LeaseSnapshot<NetworkConfig>,
  ownSubnet: Cidr,
  family: Family,
): Pick<DesiredState, 'rules' | 'routes'> {
  const probeRules = family === 6 ? PROBE_RULES : [];
  const network = subnetRange(config, family)?.network;
  if (network === undefined) return { rules: probeRules, routes: [] };

  // An IPv6 probe that finds no route in its table must fail, or it would fall through to the main table and
  // test the path in use instead. These routes cover only the container network, because the outer packets of
  // a tunnel probe have the same firewall mark, and must still reach the peer's public address.
  const probeRoutes = probeRules.map(({ table }) => unreachable(network, table));

  // Under flannel, the unleased part of the network may contain Services or other machines, which must stay
  // reachable.
  const rules = keepsFlannelRules ? probeRules : [...probeRules, networkRule(family, network)];
  const unleased = unreachable(keepsFlannelRules ? ownSubnet : network, MAIN_TABLE);
  return { rules, routes: [unleased, ...probeRoutes] };
}

/**
 * Routes the service addresses of named networks, and the DNS address of internal ones, to the loopback
 * device. A bridge's proxy ARP responds only for addresses that are routed through another interface. No
 * packet takes these routes, because NAT or DNS intercepts it first.
 */
function virtualAddressRoutes(
  { networks }: LeaseSnapshot<NetworkConfig>,
  routedRanges: readonly Cidr[],
): readonly Route[] {
  const routed = networks?.list.filter(({ range }) => routedRanges.includes(range)) ?? [];
  return routed.flatMap(({ id, range, internal }) => {
    const pool = networks?.withServices?.includes(id) ? [servicePool(range)] : [];
    const virtual = internal ? [...pool, hostCidr(dnsAddressOf(range))] : pool;
    return virtual.map((dst) => unicast(MAIN_TABLE, dst, LOOPBACK, null, null));
  });
}

/** The addresses from which peers accept this host's own packets on the direct path, best first. */
function directSources(config: NetworkConfig, own: Lease, host: HostInterface): readonly Ip[] {
  const { publicIp, publicIpv6 } = own.attributes;
  // In an encrypted network, peers on the LAN accept clear text only from the interface's private address,
  // which they have verified.
  const isProved = config.WireGuard?.Mode === 'ipv4' && host.address !== null && isPrivate(host.address);
  const ipv4 = isProved ? [host.address, publicIp] : [publicIp, host.address];
  return [...new Set([...ipv4, publicIpv6, host.address6])].filter((ip) => ip !== null);
}

const LOOPBACK: Hop = { via: null, iface: 'lo', onlink: false, deviceMtu: 65_536 };
const NO_TUNNEL: TunnelState = { devices: [], neighbours: [], fdb: [], hops: new Map() };

interface PeerRouting {
  readonly subnet: Cidr;
  /** The peer's slices of named networks. */
  readonly slices: readonly Cidr[];
  readonly selected: SelectedPath;
  readonly hops: Readonly<Record<PathKind, Hop | undefined>>;
  /** The base address of this host's subnet in the same family. */
  readonly ownBase: Ip;
}

/**
 * The routes to a peer's subnet. Each possible path has a route for its probes, which leads to the subnet's
 * base address, at which the peer's kernel replies. The selected path also has the routes for containers: to
 * the subnet, and to the peer's slices of named networks.
 */
function peerRoutes({ subnet, slices, selected, hops, ownBase }: PeerRouting): readonly Route[] {
  const base = hostCidr(cidrBase(subnet));
  // If the route of an IPv4 probe is missing, the probe must fail instead of taking the containers' route and
  // testing the wrong path. Only an unreachable route to the same /32 prevents that.
  const routes = (cidrFamily(subnet) === 4 ? Object.values(PROBE_ROUTING) : []).map((routing) =>
    forProbes(routing, unreachable(base, MAIN_TABLE)),
  );

  for (const kind of PATH_KINDS) {
    const [hop, mtu] = [hops[kind], selected.mtus[kind]];
    if (hop === undefined || mtu === undefined) continue;

    // The host's own packets enter a tunnel with the base address of its subnet as their source, so that the
    // replies come back through the tunnel. Direct routes have no source here, or ICMP errors would come from
    // the base address, and a traceroute would not show the host's own. kernel/route-sources.ts gives them
    // the host's address where needed.
    const src = kind === 'direct' ? null : ownBase;
    // Replies to probes must come from the base address. In IPv6 that is also the anycast address of the
    // containers' bridge, and the kernel replies to a ping of an anycast address from the route's source.
    const probeSource = cidrFamily(subnet) === 6 ? ownBase : src;
    routes.push(forProbes(PATH_TRAITS[kind].probes, unicast(MAIN_TABLE, base, hop, probeSource, null)));

    // Without the route's MTU, hosts with unequal jumbo frames on one LAN silently lose large packets.
    for (const dst of kind === selected.kind ? [subnet, ...slices] : [])
      routes.push(unicast(MAIN_TABLE, dst, hop, src, mtu < hop.deviceMtu ? mtu : null));
  }
  return routes;
}

/** A route through `hop`. The fields are named one by one, because an object spread is much slower. */
function unicast(
  table: number,
  dst: Cidr,
  { via, iface, onlink }: Hop,
  src: Ip | null,
  mtu: number | null,
): Route {
  return { table, dst, type: 'unicast', via, iface, onlink, src, mtu, metric: ROUTE_METRIC };
}

/** Restricts a route to the probes of one path, and their replies. Avoids a spread, as `unicast` does. */
function forProbes({ tos, table }: ProbeRouting, route: Route): Route {
  const { dst, type, via, iface, onlink, src, mtu, metric } = route;
  return cidrFamily(dst) === 4
    ? { table: LOCAL_TABLE, dst, type, via, iface, onlink, src, mtu, metric, tos }
    : { table, dst, type, via, iface, onlink, src, mtu, metric };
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
 * The rule that makes packets to containers use the main table, where tsflannel's routes are, before any foreign
 * table. A VPN's table may have a wider route that matches, and a table for source-based routing has only its
 * gateway. The first IPv4 rule of a host slows down all its route lookups until it reboots, so the IPv4 rule is
 * added only if the host already has a foreign IPv4 rule.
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
