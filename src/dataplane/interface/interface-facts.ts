/** Reads from the kernel what the choice of an interface needs: links, addresses, default routes and a few lookups. */

import type { Family, Ip } from '../../lib/net/ip.ts';
import type { Link, LinkAddress, RouteAnswer } from '../../lib/net/link.ts';
import type { ActualRoute, Kernel } from '../../linux/kernel.ts';

export interface InterfaceFacts {
  readonly links: readonly Link[];
  readonly addresses: readonly LinkAddress[];
  /** The route to the address of `--iface-can-reach`; null if there is none. */
  readonly routeToReach: RouteAnswer | null;
  /** The route to the address that was given to `join`; null if there is none. */
  readonly routeToJoined: RouteAnswer | null;
  /** The interface of the main table's best default route in each family. */
  readonly defaultIfaces: Readonly<Record<Family, string | null>>;
  /** The address from which the kernel sends by that route in IPv4; null if it is not known. */
  readonly defaultSource: Ip | null;
}

/** Reads the links, addresses and routes by which the interface is chosen. Rejects with a KernelError. */
export async function readInterfaceFacts(
  kernel: Pick<Kernel, 'read' | 'lookup' | 'defaultRoutes'>,
  criteria: { readonly canReach: Ip | null; readonly joins: Ip | null },
): Promise<InterfaceFacts> {
  const { links, addresses } = await kernel.read();
  const routes = await kernel.defaultRoutes();
  const ipv4 = bestRoute(routes, '0.0.0.0/0');
  const ipv6 = bestRoute(routes, '::/0');
  const toGateway = ipv4?.via ? await kernel.lookup(ipv4.via) : null;
  return {
    links,
    addresses,
    routeToReach: criteria.canReach === null ? null : await kernel.lookup(criteria.canReach),
    routeToJoined: criteria.joins === null ? null : await kernel.lookup(criteria.joins),
    defaultIfaces: { 4: ipv4?.iface ?? null, 6: ipv6?.iface ?? null },
    defaultSource: ipv4?.src ?? toGateway?.src ?? null,
  };
}

function bestRoute(routes: readonly ActualRoute[], anywhere: string): ActualRoute | undefined {
  const [best] = routes
    .filter(({ dst, type, iface }) => dst === anywhere && type === 'unicast' && iface !== null)
    .sort((a, b) => a.metric - b.metric);
  return best;
}
