/** Reads from the kernel what the choice of an interface needs: links, addresses, default routes and a few lookups. */

import { cidrLength } from '../../lib/net/cidr.ts';
import { type Family, type Ip, ipFamily } from '../../lib/net/ip.ts';
import type { Link, LinkAddress, RouteAnswer } from '../../lib/net/link.ts';
import { isAddressHolder } from '../../lib/net/uplinks.ts';
import { type ActualRoute, type Kernel, nextHopsOf } from '../../linux/kernel.ts';
import { isMarked, wasMadeByUs } from '../../linux/ownership.ts';

export interface InterfaceFacts {
  readonly links: readonly Link[];
  readonly addresses: readonly LinkAddress[];
  /** The route to the address of `--iface-can-reach`; null if there is none. */
  readonly routeToReach: RouteAnswer | null;
  /** The route to the address that was given to `join`; null if there is none. */
  readonly routeToJoined: RouteAnswer | null;
  /** The interface of the main table's best default route in each family; the first one if it has several. */
  readonly defaultIfaces: Readonly<Record<Family, string | null>>;
  /** The source address of packets that take the best IPv4 default route; null if it is not known. */
  readonly defaultSource: Ip | null;
  /**
   * The interfaces of all next hops of the routes to other hosts, apart from default routes. Read only if
   * this host has an address on `lo` or a dummy device.
   */
  readonly ifacesToHosts: readonly string[];
  /** The interfaces of all next hops of the best default route: that of IPv4, or else that of IPv6. */
  readonly ifacesToAnywhere: readonly string[];
}

/** The addresses whose routes are read. */
interface Destinations {
  readonly canReach: Ip | null;
  readonly joins: Ip | null;
  readonly peers: readonly Ip[];
  readonly last: { readonly peers?: readonly Ip[] };
}

/**
 * The most hosts whose routes are read to find the uplinks. Nearly all hosts are behind the same few uplinks.
 */
const HOSTS_MAX = 32;

/** The addresses of other hosts whose routes show the uplinks. */
export function sampleHosts({ canReach, joins, peers, last }: Destinations): readonly Ip[] {
  // The addresses given to `join` or `init` are used only until the peers' addresses are known.
  const hosts = last.peers?.length ? last.peers : [joins, ...peers];
  return [canReach, ...hosts].filter((ip) => ip !== null).slice(0, HOSTS_MAX);
}

/** Reads the links, addresses and routes by which the interface is chosen. Rejects with a KernelError. */
export async function readInterfaceFacts(
  kernel: Pick<Kernel, 'interfaces' | 'lookup' | 'match' | 'defaultRoutes'>,
  criteria: Destinations,
): Promise<InterfaceFacts> {
  const { links, addresses } = await kernel.interfaces();
  // Exclude our tunnels from the uplinks, even if a foreign route leads into one. A tunnel's MTU is derived from the
  // uplinks' MTU, so it would keep shrinking if the tunnel counted as an uplink.
  const tunnels = links.filter(wasMadeByUs).map(({ name }) => name);
  const mayBeUplink = (iface: string): boolean => !tunnels.includes(iface);
  const routes = (await kernel.defaultRoutes()).filter((route) => ifacesOf([route]).some(mayBeUplink));
  const ipv4 = bestRoute(routes, '0.0.0.0/0');
  const ipv6 = bestRoute(routes, '::/0');
  const gateway = ipv4 && nextHopsOf(ipv4)[0]?.via;
  const toGateway = gateway && ipFamily(gateway) === 4 ? await kernel.lookup(gateway) : null;
  const holders = links.filter(isAddressHolder).map(({ name }) => name);
  const mayBeRouted = addresses.some(
    (one) => holders.includes(one.iface) && one.scope !== 'host' && !isMarked(one),
  );
  const toHosts = mayBeRouted ? await kernel.match(sampleHosts(criteria)) : [];
  return {
    links,
    addresses,
    routeToReach: criteria.canReach === null ? null : await kernel.lookup(criteria.canReach),
    routeToJoined: criteria.joins === null ? null : await kernel.lookup(criteria.joins),
    defaultIfaces: { 4: ifacesOf([ipv4])[0] ?? null, 6: ifacesOf([ipv6])[0] ?? null },
    defaultSource: ipv4?.src ?? toGateway?.src ?? null,
    ifacesToHosts: ifacesOf(
      toHosts.filter((route) => route?.type === 'unicast' && cidrLength(route.dst) > 0),
    ).filter(mayBeUplink),
    ifacesToAnywhere: ifacesOf([ipv4 ?? ipv6]).filter(mayBeUplink),
  };
}

function ifacesOf(routes: readonly (ActualRoute | null | undefined)[]): readonly string[] {
  const hops = routes.flatMap((route) => (route ? nextHopsOf(route) : []));
  return [...new Set(hops.flatMap(({ iface }) => iface ?? []))];
}

function bestRoute(routes: readonly ActualRoute[], anywhere: string): ActualRoute | undefined {
  const [best] = routes
    .filter((route) => route.dst === anywhere && route.type === 'unicast')
    .sort((a, b) => a.metric - b.metric);
  return best;
}
