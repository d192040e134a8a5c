/**
 * Works out what the kernel of this host should hold, without the agent: from the stored leases and the present
 * interface. Only probes tell which path to a peer works, so the path and MTU of an existing route are taken as right;
 * everything else is compared as the agent would do it. Pure.
 */

import type { NetworkConfig } from '../config/network-config.ts';
import { hasVxlan, linkMtus } from '../dataplane/backend.ts';
import { type HostState, render } from '../dataplane/render.ts';
import type { DesiredState } from '../kernel/desired-state.ts';
import type { ActualRoute } from '../kernel/kernel.ts';
import { isOurRoute, isTunnel, MAIN_TABLE } from '../kernel/ownership.ts';
import { type ListedRoute, routeList } from '../kernel/route-list.ts';
import { RouteOverrides } from '../kernel/route-overrides.ts';
import { type Cidr, cidrContains, cidrOf } from '../net/cidr.ts';
import { FAMILIES, type Ip } from '../net/ip.ts';
import type { HostInterface } from '../path/interface-selection.ts';
import type { ChosenPath, PathKind } from '../path/path-setup.ts';
import { leaseSide } from '../state/lease.ts';
import type { HostRecord, KernelRecord } from './host-record.ts';

export interface Expected {
  readonly nodeId: string;
  readonly kernel: KernelRecord;
  readonly desired: DesiredState;
}

/** State that only firewall rules depend on. Those are judged by another check. */
const NO_FIREWALL: Pick<HostState, 'onLink' | 'macs' | 'bridges' | 'engine' | 'counted' | 'options'> = {
  onLink: new Set(),
  macs: new Map(),
  bridges: new Map(),
  engine: null,
  counted: [],
  options: { ipMasq: false, ipMasqFullyRandomDisable: false, iptablesForwardRules: false, fastPath: false },
};

/** What the kernel should hold, or why that cannot be known. */
export function expected(record: HostRecord): Expected | { readonly skipped: string } {
  const { kernel, snapshot, membership } = record;
  if (membership.state !== 'member') return { skipped: 'this host is in no cluster' };
  if (snapshot === null || snapshot.own === null) return { skipped: 'this host has no subnet yet' };
  if ('unknown' in kernel) return { skipped: kernel.unknown };
  if ('unknown' in record.interface) return { skipped: record.interface.unknown };
  const { host } = record.interface.value;
  const paths = believedPaths(snapshot, host, kernel.value);
  const { own } = snapshot;
  const wanted = render({ leases: snapshot, own, host, paths, keyPair: null, ...NO_FIREWALL });
  return { nodeId: membership.nodeId, kernel: kernel.value, desired: wanted.kernel };
}

/** The routes to peers as `tsflannel routes` lists them. */
export function expectedRoutes({ nodeId, kernel, desired: wanted }: Expected): readonly ListedRoute[] {
  const { state, used } = kernel;
  const overrides = new RouteOverrides();
  overrides.setDesired(wanted.routes);
  const installed = new Set(state.routes.filter(isOursInMain).map(({ dst }) => dst));
  for (const { dst, route } of used) overrides.record(dst, route, installed.has(dst));
  return routeList(wanted, state, overrides.found, nodeId);
}

function believedPaths(
  { config, peers }: NonNullable<HostRecord['snapshot']>,
  host: HostInterface,
  { state }: KernelRecord,
): ReadonlyMap<Cidr, ChosenPath> {
  const tunnels = new Set(state.links.filter(isTunnel).map(({ name }) => name));
  const routes = new Map(state.routes.filter(isOursInMain).map((route) => [route.dst, route]));
  const onLink = (ip: Ip): boolean =>
    state.addresses.some(
      (address) => address.iface === host.iface && cidrContains(cidrOf(address.ip, address.prefixLength), ip),
    );
  const paths = new Map<Cidr, ChosenPath>();
  for (const family of FAMILIES)
    for (const peer of peers) {
      const side = leaseSide(peer, family);
      if (side === null) continue;
      const route = routes.get(side.subnet);
      const mtus = linkMtus(config, host.mtu, peer.attributes.linkMtu, family);
      const hasTunnel = config.Encryption
        ? peer.attributes.wireguard !== undefined
        : hasVxlan(config.Backend) && side.vxlan !== null;
      const kind: PathKind = isDirect(route, tunnels, onLink(side.publicIp), config) ? 'direct' : 'tunnel';
      const length = {
        ...mtus,
        ...(route === undefined ? {} : { [kind]: route.mtu ?? Number.MAX_SAFE_INTEGER }),
      };
      const isPossible = { direct: kind === 'direct', tunnel: hasTunnel };
      paths.set(side.subnet, {
        kind: isPossible[kind] ? kind : null,
        mtus: {
          direct: isPossible.direct ? length.direct : null,
          tunnel: isPossible.tunnel ? length.tunnel : null,
        },
      });
    }
  return paths;
}

/** Whether a peer's path is direct. If its route is missing, this is the path that the route would take. */
function isDirect(
  route: ActualRoute | undefined,
  tunnels: ReadonlySet<string>,
  isOnLink: boolean,
  { Backend: backend, Encryption: encryption }: NetworkConfig,
): boolean {
  if (encryption === 'wireguard') return false;
  if (route !== undefined) return route.iface === null || !tunnels.has(route.iface);
  return isOnLink && (backend.Type !== 'vxlan' || backend.DirectRouting);
}

function isOursInMain(route: ActualRoute): boolean {
  return isOurRoute(route) && route.table === MAIN_TABLE && route.type === 'unicast';
}
