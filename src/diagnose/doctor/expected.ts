/**
 * The routes, devices and subnet.env that this host should have, worked out without the agent by calling `render` with
 * the stored leases and the present interface. Only probes tell which path to a peer works, so the path and MTU of an
 * existing route are taken as right. Pure.
 */

import { leaseSide } from '../../cluster/state/leases/lease.ts';
import { bridgeOf } from '../../cluster/state/networks/named-network.ts';
import type { FirewallConfig } from '../../dataplane/firewall/rules/config.ts';
import type { HostInterface } from '../../dataplane/interface/interface-selection.ts';
import { type ListedRoute, routeList } from '../../dataplane/kernel/route-list.ts';
import { RouteOverrides } from '../../dataplane/kernel/route-overrides.ts';
import { routedNetworks } from '../../dataplane/networks/placement.ts';
import { type LocalAddresses, routedLocalAddresses } from '../../dataplane/paths/next-hop.ts';
import {
  kindOfRoute,
  PUBLIC_REACH,
  pathTarget,
  type SelectedPath,
} from '../../dataplane/paths/path-setup.ts';
import { type Rendered, render } from '../../dataplane/render.ts';
import { tunnelOf } from '../../dataplane/tunnels/tunnel-of.ts';
import { bridgeRanges } from '../../lib/net/bridges.ts';
import { type Cidr, cidrContains, cidrFamily, cidrOf } from '../../lib/net/cidr.ts';
import { FAMILIES, type Ip } from '../../lib/net/ip.ts';
import { type DesiredState, NOTHING_DESIRED } from '../../linux/desired-state.ts';
import type { ActualRoute } from '../../linux/kernel.ts';
import { isOurRoute, MAIN_TABLE } from '../../linux/ownership.ts';
import { type HostNeeds, hostNeeds } from '../host/host-needs.ts';
import { NO_CLUSTER, NO_SUBNET, type Skipped } from './checks/verdict.ts';
import { type HostRecord, isInCluster, isUnknown, type KernelRecord } from './host-record.ts';

/** The parts of a host record that `render` needs. */
type RenderInput = Pick<HostRecord, 'snapshot' | 'membership' | 'interface' | 'options'>;

/**
 * Calls `render`; null without a lease. The result's firewall rules are incomplete, because only an agent knows all
 * their inputs.
 */
function renderFor(
  { snapshot, options }: RenderInput,
  host: HostInterface,
  paths: ReadonlyMap<Cidr, SelectedPath> = new Map(),
  routed: ReadonlySet<string> = new Set(),
  localAddresses: LocalAddresses = new Map(),
): Rendered | null {
  if (snapshot?.own == null) return null;
  return render({
    leases: snapshot,
    own: snapshot.own,
    host,
    paths,
    keyPair: null,
    localAddresses,
    onLink: new Set(),
    macs: new Map(),
    bridges: new Map(),
    engine: null,
    counted: [],
    named: { placed: [], routed, macs: new Map(), linksWithoutMac: new Set() },
    options: {
      ipMasq: options.ipMasq,
      ipMasqFullyRandomDisable: false,
      iptablesForwardRules: false,
      fastPath: false,
    },
  });
}

/** What subnet.env should say; null without a lease. If no interface is known, uses the lease's stored link MTU. */
export function expectedSubnetFile(record: RenderInput): Rendered['subnetFile'] | null {
  const mtu = record.snapshot?.own?.attributes.linkMtu ?? 0;
  const host = isUnknown(record.interface)
    ? { iface: '', index: 0, address: null, address6: null, mtu }
    : record.interface.value.host;
  return renderFor(record, host)?.subnetFile ?? null;
}

/** What the container network needs of this host's settings; null if it needs nothing, or that cannot be known. */
export function expectedNeeds(
  record: RenderInput & Pick<HostRecord, 'kernel' | 'agent'>,
  initPeers: readonly Ip[] = [],
): HostNeeds | null {
  const { snapshot, membership, options, kernel, agent } = record;
  if (!isInCluster(membership) || isUnknown(record.interface)) return null;
  const { host } = record.interface.value;
  return hostNeeds({
    snapshot,
    host,
    port: options.port,
    initPeers,
    devices: renderFor(record, host)?.kernel.devices ?? [],
    ...(!isUnknown(kernel) && { interfaces: kernel.value.state, peerIfaces: peerIfaces(kernel.value) }),
    problems: agent.state === 'running' ? agent.status.problems : [],
  });
}

/** The interfaces of tsflannel's IPv4 routes to peers. Service and DNS addresses are routed to `lo`. */
function peerIfaces({ used }: KernelRecord): readonly string[] {
  return used
    .flatMap(({ dst, route }) =>
      route && isOurRoute(route) && cidrFamily(dst) === 4 ? (route.iface ?? []) : [],
    )
    .filter((iface) => iface !== 'lo');
}

/** The firewall's configuration without paths and named networks; null if there is none, or it cannot be known. */
export function expectedFirewall(record: HostRecord): FirewallConfig | null {
  const { kernel, engine, options } = record;
  if (isUnknown(kernel) || isUnknown(record.interface)) return null;
  const config = renderFor(record, record.interface.value.host)?.firewall;
  if (config == null) return null;

  const families = config.families.map((family) => {
    const [found] = bridgeRanges(kernel.value.state, [family.subnet]);
    return found === undefined ? family : { ...family, bridge: found.bridge };
  });
  return {
    ...config,
    families,
    engine: isUnknown(engine) ? null : engine.value,
    forwardRules: options.forwardRules,
  };
}

export interface ExpectedKernel {
  readonly nodeId: string;
  readonly kernel: KernelRecord;
  readonly desired: DesiredState;
}

/** The desired and the actual state of the kernel, or the reason why they cannot be known. */
export function expectedKernel(record: HostRecord): ExpectedKernel | Skipped {
  const { kernel, snapshot, membership } = record;
  if (!isInCluster(membership)) return NO_CLUSTER;
  if (snapshot?.own == null) return NO_SUBNET;
  if (isUnknown(kernel)) return { skipped: kernel.unknown };
  if (isUnknown(record.interface)) return { skipped: record.interface.unknown };
  const { host } = record.interface.value;
  const { links, routes } = kernel.value.state;
  const networks = snapshot.networks?.list ?? [];
  // Expect no routes for a named network with neither a bridge nor routes: its range may conflict with this host's,
  // which the agent reports.
  const inUse = [
    ...routedNetworks(networks, routes),
    ...networks.filter((network) => links.some(({ name }) => name === bridgeOf(network))),
  ];
  const routed = new Set(inUse.map(({ id }) => id));
  const localAddresses = routedLocalAddresses(snapshot.peers, routes);
  const paths = assumedPaths(snapshot, host, kernel.value, localAddresses);
  const desired = renderFor(record, host, paths, routed, localAddresses)?.kernel ?? NOTHING_DESIRED;
  return { nodeId: membership.nodeId, kernel: kernel.value, desired };
}

/** The routes to peers as `tsflannel routes` lists them. */
export function expectedRoutes({ nodeId, kernel, desired }: ExpectedKernel): readonly ListedRoute[] {
  const { state, used } = kernel;
  const overrides = new RouteOverrides();
  overrides.setDesired(desired.routes);
  const installed = new Set(state.routes.filter(isOursInMain).map(({ dst }) => dst));
  for (const { dst, route } of used) overrides.record(dst, route, installed.has(dst));
  return routeList(desired, state, overrides.found, nodeId);
}

/** The paths to peers as the routes in the kernel suggest them. */
function assumedPaths(
  { config, peers }: NonNullable<HostRecord['snapshot']>,
  host: HostInterface,
  { state }: KernelRecord,
  localAddresses: LocalAddresses,
): ReadonlyMap<Cidr, SelectedPath> {
  const tunnel = tunnelOf(config);
  const reach = { ...PUBLIC_REACH, localAddresses };
  const routes = new Map(state.routes.filter(isOursInMain).map((route) => [route.dst, route]));
  const onLink = (ip: Ip): boolean =>
    state.addresses.some(
      (address) => address.iface === host.iface && cidrContains(cidrOf(address.ip, address.prefixLength), ip),
    );
  const paths = new Map<Cidr, SelectedPath>();
  for (const family of FAMILIES)
    for (const peer of peers) {
      const side = leaseSide(peer, family);
      if (side === null) continue;
      const route = routes.get(side.subnet);
      // If the route is missing, the host's addresses tell which path it would take.
      const isDirect =
        route === undefined ? onLink(side.publicIp) : kindOfRoute(route, state.links) === 'direct';
      const lookup = isDirect ? ({ direct: true } as const) : undefined;
      const target = pathTarget({ config, tunnel, linkMtu: host.mtu, peer, side, lookup, reach });
      const possible = target.paths.filter((setup) => setup.possible);
      const kind = possible[0]?.kind ?? null;
      const mtus = Object.fromEntries(possible.map((setup) => [setup.kind, setup.mtu]));
      if (kind !== null && route !== undefined) mtus[kind] = route.mtu ?? Number.MAX_SAFE_INTEGER;
      paths.set(side.subnet, { kind, mtus });
    }
  return paths;
}

function isOursInMain(route: ActualRoute): boolean {
  return isOurRoute(route) && route.table === MAIN_TABLE && route.type === 'unicast';
}
