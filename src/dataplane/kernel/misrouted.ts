/**
 * Finds foreign routes that lead the host's own traffic into tsflannel's tunnels or a container bridge, where it is
 * lost. Network managers and routing daemons add such routes to any interface that they find. A route counts only if
 * the kernel uses it, so a default route of lower priority than the real one does not. The check uses route lookups
 * instead of listing all routes.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { cidrLength } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip, toIp } from '../../lib/net/ip.ts';
import { TRANSIT_DEVICE, WIREGUARD_DEVICE } from '../../linux/desired-state.ts';
import { type ActualRoute, type Kernel, nextHopsOf } from '../../linux/kernel.ts';
import { isOurRoute, MAIN_TABLE } from '../../linux/ownership.ts';
import { DOCKER_BRIDGES } from '../../runtime/names.ts';
import { isNetworkBridge } from '../firewall/rules/networks/bridge-filter.ts';
import { isVxlanDeviceName } from '../tunnels/vxlan.ts';
import { routeOwner } from './route-list.ts';

/** Addresses for documentation, which stand for the internet in a route lookup. Nothing is sent to them. */
export const EXTERNAL_ADDRESS: Readonly<Record<Family, Ip>> = {
  4: toIp('198.51.100.1'),
  6: toIp('2001:db8::1'),
};
/** The longest prefix length that counts as a default route: VPNs use two /1 routes, or 2000::/3. */
const EXTERNAL_PREFIX_MAX = 3;

export interface PeerAddress {
  readonly name: string;
  readonly ip: Ip;
}

/** An address that the host must be able to reach. */
interface Destination {
  readonly kind: 'peer' | 'router' | 'external';
  readonly name: string;
  readonly ip: Ip;
}

/**
 * One problem for each foreign route that leads the host's traffic into a tunnel or bridge. `uplink` is the
 * interface to the peers, and `bridges` have this host's subnet. Rejects with a KernelError.
 */
export async function misroutedProblems(
  kernel: Pick<Kernel, 'match' | 'defaultRoutes'>,
  peers: readonly PeerAddress[],
  uplink: string | null,
  bridges: readonly string[] = [],
): Promise<readonly Problem[]> {
  const routers = new Set((await kernel.defaultRoutes()).flatMap(nextHopsOf).flatMap(({ via }) => via ?? []));
  const destinations: readonly Destination[] = [
    ...peers.map((peer): Destination => ({ ...peer, kind: 'peer' })),
    ...[...routers].map((ip): Destination => ({ kind: 'router', name: `the router ${ip}`, ip })),
    ...FAMILIES.map((family): Destination => {
      return { kind: 'external', name: 'external networks', ip: EXTERNAL_ADDRESS[family] };
    }),
  ];
  const routes = await kernel.match(destinations.map(({ ip }) => ip));
  const lost = destinations.flatMap((destination, place) => {
    const route = routes[place];
    if (route == null) return [];
    return nextHopsOf(route).flatMap(({ iface, via }) => {
      if (iface === null || iface === uplink || !losesPackets({ ...route, iface, via }, destination, bridges))
        return [];
      return { ...destination, route, iface };
    });
  });
  return [...groupBy(lost, ({ route, iface }) => `${route.dst} ${iface}`).values()].map((same) => {
    const [{ route, iface }] = same;
    const namesOf = (isPeer: boolean): readonly string[] => [
      ...new Set(same.filter(({ kind }) => (kind === 'peer') === isPeer).map(({ name }) => name)),
    ];
    return problem('route-into-cluster', {
      dst: route.dst,
      iface,
      table: route.table === MAIN_TABLE ? null : route.table,
      owner: routeOwner(route),
      hosts: namesOf(true),
      others: namesOf(false),
    });
  });
}

function losesPackets(route: ActualRoute, { kind, ip }: Destination, bridges: readonly string[]): boolean {
  const { dst, iface } = route;
  if (iface === null || isOurRoute(route)) return false;
  if (kind === 'external' && cidrLength(dst) > EXTERNAL_PREFIX_MAX) return false;
  // Every interface has a route to the link-local IPv6 addresses.
  if (ip.startsWith('fe80:')) return false;
  if (isOurTunnel(iface)) return true;
  // A route via a container may be intended, since a container can be a gateway. The kernel's route for the
  // bridge's own subnet is reported by another check.
  const hasContainers = isContainerBridge(iface) || bridges.includes(iface);
  return hasContainers && route.via === null && routeOwner(route) !== 'kernel';
}

export function isOurTunnel(iface: string): boolean {
  return isVxlanDeviceName(iface) || iface === WIREGUARD_DEVICE || iface === TRANSIT_DEVICE;
}

/** Whether an interface is a bridge of the shared network or of a named one. */
export function isContainerBridge(iface: string): boolean {
  return DOCKER_BRIDGES.includes(iface) || isNetworkBridge(iface);
}
