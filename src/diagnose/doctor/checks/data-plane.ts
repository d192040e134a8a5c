/** Checks of the data plane: routes, devices, paths and MTUs. Pure. */

import type { RouteEntry } from '../../../api/answers.ts';
import type { PathKind } from '../../../api/path-kinds.ts';
import { problem } from '../../../api/problems/catalogue.ts';
import { peersWithDrops } from '../../../api/problems/closed-output.ts';
import { relayInUse } from '../../../api/relayed.ts';
import type { Problem, Status } from '../../../api/status.ts';
import { subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { delta } from '../../../dataplane/kernel/delta.ts';
import { conflictProblems } from '../../../dataplane/kernel/problems.ts';
import { tunnelOf } from '../../../dataplane/tunnels/tunnel-of.ts';
import { cidrContains } from '../../../lib/net/cidr.ts';
import { firstUplink } from '../../../lib/net/uplinks.ts';
import { isOurRoute } from '../../../linux/ownership.ts';
import { isOnLease } from '../../../runtime/networks/problems.ts';
import { isCniBridge } from '../../../runtime/networks/subnet-bridges.ts';
import { runtimeOf } from '../../../runtime/runtimes.ts';
import { isVpn } from '../../peers/exposure.ts';
import { expectedKernel, expectedRoutes, expectedSubnetFile } from '../expected.ts';
import type { HostRecord } from '../host-record.ts';
import { isUnknown } from '../host-record.ts';
import { bridgedNetworks } from '../named-networks.ts';
import { NO_AGENT, NO_SUBNET, type Skipped, type Verdict } from './verdict.ts';

type Route = Pick<RouteEntry, 'dst' | 'state'>;

/** Reports the route problems of `status`, with the destinations added, and stale routes. */
export function evaluateRoutes(record: HostRecord): Verdict {
  const routes = listRoutes(record);
  if ('skipped' in routes) return routes;
  const of = (state: Route['state']): readonly string[] =>
    routes.filter((route) => route.state === state).map(({ dst }) => dst);
  const desired = routes.length - of('stale').length;
  const found = (
    code: 'foreign-route' | 'route-missing' | 'stale-route',
    destinations: readonly string[],
  ): readonly Problem[] =>
    destinations.length === 0 ? [] : [problem(code, { count: destinations.length, desired, destinations })];
  return [
    ...found('foreign-route', of('foreign')),
    ...found('route-missing', of('missing')),
    ...found('stale-route', of('stale')),
  ];
}

function listRoutes(record: HostRecord): readonly Route[] | Skipped {
  if (record.agent.state === 'running') return record.agent.routes;
  const expected = expectedKernel(record);
  return 'skipped' in expected ? expected : expectedRoutes(expected);
}

/**
 * Checks our devices while no agent runs. A running agent repairs devices, and reports in its status what it cannot repair.
 */
export function evaluateDevices(record: HostRecord): Verdict {
  if (record.agent.state === 'running') return [];
  const wanted = expectedKernel(record);
  if ('skipped' in wanted) return wanted;
  const { devices, conflicts } = delta(wanted.desired, wanted.kernel.state, wanted.nodeId);
  const absent = devices.filter(({ action }) => action === 'create').map(({ device }) => device.name);
  const changed = devices.filter(({ action }) => action !== 'create').map(({ device }) => device.name);
  return [
    ...conflictProblems(conflicts),
    ...absent.map((name) => problem('device-missing', { device: name })),
    ...changed.map((name) => problem('device-changed', { device: name })),
  ];
}

export function evaluateDirect({ agent, kernel }: HostRecord): Verdict {
  if (agent.state !== 'running') return NO_AGENT;
  const links = isUnknown(kernel) ? [] : kernel.value.state.links;
  const uplink = links.find(({ name }) => name === agent.status.node.iface);
  // A VPN or a point-to-point link is no L2. It carries only its own addresses, so the tunnel is the normal path.
  if (isVpn(uplink) || uplink?.mac === null) return [];
  const pingOnly = agent.status.problems.flatMap(({ code, peers = [] }) =>
    code === 'path-passes-only-pings' ? peers : [],
  );
  return deadPaths(agent.status, 'direct')
    .filter(({ name }) => !pingOnly.includes(name))
    .map((facts) => problem('direct-dead', facts));
}

export function evaluateTunnels({ agent, snapshot }: HostRecord): Verdict {
  if (agent.state !== 'running') return NO_AGENT;
  const tunnel = snapshot && tunnelOf(snapshot.config);
  if (tunnel === null) return [];
  return deadPaths(agent.status, tunnel.kind).map((facts) =>
    problem(`${tunnel.kind}-dead`, { ...facts, port: tunnel.port }),
  );
}

/** Names the peers whose traffic is relayed. That is healthy, but slower than a user may expect. */
export function relayNotes({ agent }: HostRecord): readonly string[] {
  return (agent.state === 'running' ? agent.status.peers : []).flatMap((peer) => {
    const relay = relayInUse(peer);
    return relay === null
      ? []
      : `${relay} relays the traffic to ${peer.name}${peer.behindNat ? ', which is behind NAT' : ''}`;
  });
}

/**
 * The peers whose path of this `kind` is dead while another path is in use. Peers with no working path are left out,
 * because `status` reports them as down. A peer is also left out if this host's firewall drops only the probes to it.
 */
function deadPaths(
  { peers, problems }: Status,
  kind: PathKind,
): readonly { readonly name: string; readonly reason: string | null }[] {
  const unprobed = peersWithDrops(problems, 'probes');
  const cutOff = kind === 'direct' ? [] : peersWithDrops(problems, 'tunnel');
  return peers
    .filter((peer) => peer[kind]?.state === 'dead' && !['down', 'unproven', kind].includes(peer.path))
    .filter(({ name }) => !unprobed.includes(name) || cutOff.includes(name))
    .map(({ name, [kind]: path }) => ({ name, reason: path?.reason ?? null }));
}

export function evaluateMtu(record: HostRecord): Verdict {
  const full = expectedSubnetFile(record)?.mtu;
  if (full === undefined) return NO_SUBNET;
  if (isUnknown(record.interface)) return { skipped: record.interface.unknown };
  const { path, variables } = record.subnetFile;
  const written = Number(variables['FLANNEL_MTU'] ?? full);
  const problems = [...containersLongerThan(record, full), ...routesLongerThanDevices(record)];
  if (written === full) return problems;
  return [
    problem('subnet-file-mtu', {
      path,
      written,
      expected: full,
      iface: firstUplink(record.interface.value.host),
    }),
    ...problems,
  ];
}

/** Finds containers and Docker networks whose MTU exceeds `full`, the network's MTU. A smaller MTU does no harm. */
function containersLongerThan(record: HostRecord, full: number): readonly Problem[] {
  const { kernel, engine, snapshot } = record;
  const named = bridgedNetworks(record).map(({ bridge }) => bridge);
  const leases = snapshot?.own == null ? [] : subnetsOf(snapshot.own);
  const { ports: all = [], state } = isUnknown(kernel) ? {} : kernel.value;
  const onLease = state?.addresses.filter(({ ip }) => leases.some((lease) => cidrContains(lease, ip))) ?? [];
  const bridges = [...onLease.map(({ iface }) => iface), ...named];
  const ports = all.filter(({ bridge, mtu }) => mtu > full && bridges.includes(bridge));
  const engineNetworks = isUnknown(engine) ? [] : (engine.value?.networks ?? []);
  const networks = engineNetworks.filter(
    (network) =>
      (isOnLease(network, leases) || named.includes(network.device ?? '')) &&
      Number(network.options['com.docker.network.driver.mtu'] ?? 0) > full,
  );
  const onBridges = [...new Set(ports.map(({ bridge }) => bridge))].map((bridge) => {
    const arePods = !named.includes(bridge) && isCniBridge(bridge, engineNetworks);
    return { what: `${arePods ? 'pods' : 'containers'} on ${bridge}`, arePods };
  });
  const ofNetworks = networks.map(({ name }) => ({
    what: `the ${runtimeOf(record).name} network ${name}`,
    arePods: false,
  }));
  const hasLiveRestore = !isUnknown(engine) && engine.value?.hasLiveRestore === true;
  return [...onBridges, ...ofNetworks].map((found) =>
    problem('mtu-too-long', { ...found, mtu: full, hasLiveRestore }),
  );
}

function routesLongerThanDevices({ kernel }: HostRecord): readonly Problem[] {
  if (isUnknown(kernel)) return [];
  const { routes, links } = kernel.value.state;
  const mtuOf = new Map(links.map(({ name, mtu }) => [name, mtu]));
  const longer = routes.filter(
    (route) =>
      isOurRoute(route) && (route.mtu ?? 0) > (mtuOf.get(route.iface ?? '') ?? Number.MAX_SAFE_INTEGER),
  );
  if (longer.length === 0) return [];
  return [problem('route-mtu', { destinations: longer.map(({ dst }) => dst) })];
}
