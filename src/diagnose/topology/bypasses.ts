/** Finds the containers of this host that get past the restrictions of a named network, and how. Pure. */
import type { Bypass } from '../../api/networks.ts';
import { hasPolicy, limitsEgress } from '../../config/restrictions.ts';
import type { EngineContainer } from '../../runtime/containers/containers.ts';
import { isOnLan } from '../../runtime/containers/default-route.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import type { NetworkWithSlice } from '../../services/catalog/container-networks.ts';
import { grantsOf, selectorsOf } from '../../services/catalog/permissions.ts';
import { identify } from './identify.ts';
import { isListed, limitOn, usesHostNetwork } from './projects.ts';
import type { Endpoint, Topology } from './topology.ts';

export function bypassesOf(topology: Topology, network: NetworkWithSlice): readonly Bypass[] {
  const isMember = (container: EngineContainer): boolean =>
    topology.endpointsOf(container).some(({ named }) => named?.id === network.id);
  return topology.containers
    .filter((container) => isMember(container) || isListed(network, container))
    .sort((a, b) => (a.name < b.name ? -1 : 1))
    .flatMap((container) => [
      ...(limitsEgress(network) ? waysOut(topology, container, network) : []),
      ...(hasPolicy(network) && isMember(container) ? waysIn(topology, container, network) : []),
    ]);
}

/**
 * The ways by which a container reaches the LAN or the host despite `--egress`. If the limit is only audited, the ways
 * that would stay open once it is enforced.
 */
function waysOut(
  topology: Topology,
  container: EngineContainer,
  { id }: NetworkWithSlice,
): readonly Bypass[] {
  if (usesHostNetwork(topology, container))
    return [{ container: container.name, kind: 'lan', network: 'host' }];
  const exits = topology.exitsOf(container);
  const open = topology.endpointsOf(container).filter((endpoint) => {
    const limiting = limitOn(topology, endpoint)?.network;
    return limiting?.id !== id && limiting?.egress !== 'internet';
  });
  const toLan = open.filter((endpoint) => exits.includes(endpoint) || isOnLan(endpoint.network));
  const toHost = open.filter((endpoint) => !toLan.includes(endpoint) && hasHostAddress(endpoint.network));
  return [
    ...toLan.map((endpoint) => through(container, 'lan', endpoint)),
    ...toHost.map((endpoint) => through(container, 'host', endpoint)),
  ];
}

/**
 * Whether the host has an address on a network. Even the bridge of an internal network has one, unless an
 * option says otherwise.
 */
function hasHostAddress({ driver, options }: EngineNetwork): boolean {
  const isIsolated = options['com.docker.network.bridge.gateway_mode_ipv4'] === 'isolated';
  return driver === 'bridge' && !isIsolated && options['com.docker.network.bridge.inhibit_ipv4'] !== 'true';
}

function waysIn(
  topology: Topology,
  container: EngineContainer,
  network: NetworkWithSlice,
): readonly Bypass[] {
  // Skip a sidecar: policies treat it as the container whose network namespace it shares.
  if (container.networkOwner !== null) return [];
  const ways = topology
    .endpointsOf(container)
    .filter((endpoint) => admitsForbidden(topology, endpoint, network))
    .map((endpoint) => through(container, 'network', endpoint));
  if (container.summary?.isExposed)
    ways.push({ container: container.name, kind: 'published-port', network: null });
  return ways;
}

/** Whether an endpoint on another network accepts connections that the policy of `network` would drop. */
function admitsForbidden(topology: Topology, server: Endpoint, network: NetworkWithSlice): boolean {
  if (server.named !== null) return server.named.id !== network.id && server.named.policy !== 'enforce';
  if (server.kind === 'shared' || server.network.driver !== 'bridge') return true;
  const grants = grantsOf(network, identify(server)).filter(({ port }) => port === null);
  const isTrusted = (client: Endpoint): boolean =>
    client === server || grants.some(({ selector }) => selectorsOf(identify(client)).includes(selector));
  return !topology.endpointsOn(server.network).every(isTrusted);
}

function through({ name }: EngineContainer, kind: Bypass['kind'], { network }: Endpoint): Bypass {
  return { container: name, kind, network: network.name };
}
