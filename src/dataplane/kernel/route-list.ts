/**
 * The routes to peers as `tsflannel routes` lists them: which are desired, which are there, and who made them. Pure.
 */
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { DesiredState, Route } from '../../linux/desired-state.ts';
import type { ActualRoute, ActualState } from '../../linux/kernel.ts';
import { isSpare, leadsToPeer, MAIN_TABLE, ROUTE_PROTOCOL } from '../../linux/ownership.ts';
import { delta } from './delta.ts';

export interface ListedRoute {
  readonly dst: Cidr;
  readonly via: Ip | null;
  readonly dev: string | null;
  /** `foreign`: the kernel uses another program's route instead of tsflannel's. `stale`: our route is no longer desired. */
  readonly state: 'installed' | 'missing' | 'foreign' | 'stale';
  /** The owner of the route in the kernel; null if there is none. */
  readonly owner: string | null;
}

/** The route protocols that a host is likely to have. */
const PROTOCOLS: ReadonlyMap<number, string> = new Map([
  [2, 'kernel'],
  [3, 'boot'],
  [4, 'static'],
  [16, 'dhcp'],
  [77, 'flannel'],
  [186, 'bgp'],
  [188, 'ospf'],
  [ROUTE_PROTOCOL, 'tsflannel'],
]);

export function routeList(
  desired: DesiredState,
  actual: ActualState,
  overrides: ReadonlyMap<Cidr, ActualRoute | null>,
  nodeId: string,
): readonly ListedRoute[] {
  const { routes } = delta(desired, actual, nodeId);
  const missing = new Set([...routes.add, ...routes.replace].filter(isListed).map(({ dst }) => dst));
  const wanted = desired.routes.filter(leadsToPeer).map(({ dst, via, iface }): ListedRoute => {
    const override = overrides.get(dst);
    if (override === null) return { dst, via: null, dev: null, state: 'foreign', owner: null };
    if (override !== undefined) return listed(override, 'foreign');
    if (missing.has(dst)) return { dst, via, dev: iface, state: 'missing', owner: null };
    return { dst, via, dev: iface, state: 'installed', owner: 'tsflannel' };
  });
  return [...wanted, ...routes.extra.filter(isListed).map((route) => listed(route, 'stale'))];
}

function isListed(route: Route | ActualRoute): boolean {
  return route.table === MAIN_TABLE && !isSpare(route);
}

function listed(route: ActualRoute, state: ListedRoute['state']): ListedRoute {
  return { dst: route.dst, via: route.via, dev: route.iface, state, owner: routeOwner(route) };
}

/** Who has made a route, by its protocol. */
export function routeOwner({ protocol }: ActualRoute): string {
  return PROTOCOLS.get(protocol) ?? `protocol ${protocol}`;
}
