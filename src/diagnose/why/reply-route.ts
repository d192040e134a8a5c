/**
 * Finds what keeps a container's replies from another host. The shared network gives a container a route to its host's
 * subnet only, so its replies follow its default route. They pass if that leads to the host over a private bridge. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { ReplyFault } from '../../api/why.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import type { ContainerRoute, NetworkStack } from '../../linux/proc/container-routes.ts';
import type { Endpoint, Topology } from '../topology/topology.ts';
import { longestMatch, RUNTIME_DEVICE, usesOwnDevice } from './sender-route.ts';

/** A running container that has its own network namespace, at one of its addresses. */
export interface Server {
  readonly topology: Topology;
  readonly endpoint: Endpoint;
  readonly address: Ip;
  /** Null if it cannot be read. The routes that the runtime usually gives are assumed then. */
  readonly stack: NetworkStack | null;
}

/** An address of the host on a bridge that has only containers as ports. */
export interface BridgeAddress {
  readonly ip: Ip;
  /** Whether the bridge has a strict rp_filter. */
  readonly isStrict: boolean;
}

/** What keeps the replies to `client` from leaving the host; null if nothing is known to. */
export function replyFault(server: Server, client: Ip, bridges: readonly BridgeAddress[]): ReplyFault | null {
  const { endpoint, address, stack } = server;
  // A sandboxed container's process is in another network namespace than its interfaces.
  if (stack !== null && !stack.addresses.includes(address)) return null;
  const found =
    stack === null ? usualFault(server, client, bridges) : actualFault(server, stack, client, bridges);
  const container = endpoint.container.name;
  // The rules of policy routing cannot be read. They may repair the main table's route, or lead into a VPN.
  if (stack?.hasOtherTables && (found !== null || usesOwnDevice({ stack })))
    return { container, kind: 'custom' };
  return found && { container, ...found };
}

type Fault = Omit<ReplyFault, 'container'>;

function usualFault(server: Server, client: Ip, bridges: readonly BridgeAddress[]): Fault | null {
  const exit = server.topology.routeTo(server.endpoint.container, client)?.endpoint;
  if (exit === undefined || exit === server.endpoint) return null;
  const { subnets } = exit.network;
  const bridge = bridges.find(
    ({ ip }) => ipFamily(ip) === ipFamily(client) && subnets.some((subnet) => cidrContains(subnet, ip)),
  );
  return faultThrough(exit, bridge);
}

function actualFault(
  { topology, endpoint }: Server,
  stack: NetworkStack,
  client: Ip,
  bridges: readonly BridgeAddress[],
): Fault | null {
  const { device = null, gateway = null } = longestMatch(stack.routes, client) ?? {};
  if (device === null) return { kind: 'lost' };
  const exit = topology
    .endpointsOf(endpoint.container)
    .find((each) => isOnDevice(each, device, stack.routes));
  // A device of the runtime without an endpoint is that of a network which the container has just joined.
  if (exit === undefined) return RUNTIME_DEVICE.test(device) ? null : { kind: 'elsewhere', through: device };
  if (gateway !== null && topology.endpointAt(gateway) !== undefined) return { kind: 'custom' };
  if (exit === endpoint) return null;

  const fault = faultThrough(
    exit,
    bridges.find(({ ip }) => ip === gateway),
  );
  // A container's rp_filter cannot be read, but the kernel counts its drops.
  const hasDropped = ipFamily(client) === 4 && (stack.reversePathDrops ?? 0) > 0;
  return fault ?? (hasDropped ? { kind: 'strict-container', through: exit.network.name } : null);
}

/** The fault of replies that leave by another endpoint than their requests came in. `bridge` is their next hop. */
function faultThrough({ kind, network }: Endpoint, bridge: BridgeAddress | undefined): Fault | null {
  const through = network.name;
  if (kind === 'named' || network.driver !== 'bridge' || bridge === undefined)
    return { kind: 'elsewhere', through };
  return bridge.isStrict ? { kind: 'strict-host', through } : null;
}

function isOnDevice({ network }: Endpoint, device: string, routes: readonly ContainerRoute[]): boolean {
  return routes.some(
    (route) => route.device === device && route.gateway === null && network.subnets.includes(route.dst),
  );
}

/** The warning for the containers on the shared network `name` that are certainly unreachable. */
export function replyProblems(name: string, faults: readonly ReplyFault[]): readonly Problem[] {
  const containers = faults.flatMap(({ container, kind, through }) => {
    if (kind === 'custom' || kind === 'lost') return [];
    return `${container} (through ${through}${kind === 'elsewhere' ? '' : ', with a strict rp_filter'})`;
  });
  if (containers.length === 0) return [];
  return [problem('container-gateway-elsewhere', { name, containers: [...new Set(containers)].sort() })];
}
