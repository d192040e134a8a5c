/** Compares the route that the runtime gave a container with the container's own devices and routing table. Pure. */
import { cidrContains, cidrLength } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { ContainerRoute } from '../../linux/proc/container-routes.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import type { Route } from '../topology/topology.ts';
import type { HostState, NoRoute, Sender } from './observations.ts';

type HostAddresses = Pick<HostState, 'addresses'>;

export const RUNTIME_DEVICE: RegExp = /^eth\d+$/;

/**
 * The route that a container uses for `ip`, or why it has none. If its routing table is unknown, the route that the
 * runtime gave it is assumed.
 */
export function routeOf(host: HostAddresses, sender: Sender, ip: Ip): Route | NoRoute {
  const { topology, container, stack } = sender;
  const expected = topology.routeTo(container, ip);
  if (isStranded(sender)) return 'lost';
  if (!expected?.isOnLink && usesOwnDevice(sender)) return 'custom';
  if (stack === null) return expected ?? 'none';

  const entry = longestMatch(stack.routes, ip);
  if (entry === undefined || entry.device === null) return expected === null ? 'none' : 'lost';
  const toHop = topology.routeTo(container, entry.gateway ?? ip);
  if (!toHop?.isOnLink || !stack.addresses.includes(toHop.source)) return 'custom';
  const isFromRuntime =
    RUNTIME_DEVICE.test(entry.device) || toHop.endpoint.network.subnets.includes(entry.dst);
  if (!isFromRuntime) return 'custom';
  if (entry.gateway === null) return toHop;
  const isContainer =
    topology.endpointAt(entry.gateway) !== undefined ||
    bypassesHost(host, toHop.endpoint.network, entry.gateway);
  return isContainer ? 'custom' : { ...toHop, isOnLink: false };
}

/**
 * Whether `gateway` is a container rather than the host. On a bridge where the host has an address, any other
 * gateway is a container, even a stopped one.
 */
function bypassesHost(host: HostAddresses, { device, subnets }: EngineNetwork, gateway: Ip): boolean {
  const isOnNetwork = host.addresses.some(({ ip }) => subnets.some((subnet) => cidrContains(subnet, ip)));
  return device !== null && isOnNetwork && !hasAddress(host, gateway);
}

/**
 * Whether the sender has none of the interfaces that the runtime lists. This happens to a sidecar after a restart
 * of the container whose network namespace it shares.
 */
export function isStranded({ topology, container, stack }: Sender): boolean {
  const expected = topology.endpointsOf(container).flatMap(({ addresses }) => addresses);
  if (stack === null || expected.length === 0) return false;
  const hasDevice = stack.devices.some(({ name }) => RUNTIME_DEVICE.test(name));
  return !hasDevice && !expected.some((ip) => stack.addresses.includes(ip));
}

/**
 * Whether the sender has sent anything on a device that the runtime did not create. This detects a VPN, whose
 * policy routing rules /proc does not show.
 */
export function usesOwnDevice({ stack }: Pick<Sender, 'stack'>): boolean {
  const sending = stack?.devices.filter(({ hasSent }) => hasSent) ?? [];
  return sending.some(({ name }) => name !== 'lo' && !RUNTIME_DEVICE.test(name));
}

/** Whether the sender's endpoint and `ip` are both on networks of the cluster, and `ip` is not this host's address. */
export function isClusterTraffic(host: HostState, { endpoint }: Route, ip: Ip): boolean {
  const { named, sharedRanges } = host.ranges;
  const ranges = [...sharedRanges, ...named.map(({ range }) => range)];
  return (
    endpoint.kind !== 'local' && ranges.some((range) => cidrContains(range, ip)) && !hasAddress(host, ip)
  );
}

export function hasAddress({ addresses }: HostAddresses, ip: Ip): boolean {
  return addresses.some((address) => address.ip === ip);
}

export function longestMatch(routes: readonly ContainerRoute[], ip: Ip): ContainerRoute | undefined {
  const matching = routes.filter(({ dst }) => cidrContains(dst, ip));
  return matching.sort((a, b) => cidrLength(b.dst) - cidrLength(a.dst))[0];
}
