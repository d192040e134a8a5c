/**
 * Recognises the devices and routes that flannel left on a host that tsflannel takes over. Pure.
 *
 * flannel marks few of its entries, so only those count that hardly any other program would make: a VXLAN device with
 * flannel's name and no alias, and a route with one of its protocols and the default metric to exactly one of the subnets that
 * flannel hands out. The route's next hop does not matter: flannel may keep the routes to hosts that are gone, and
 * it overwrites other programs' routes to the same subnet. A route to another part of the network counts only if it has the
 * shape of flannel's tunnel routes. Everything else is foreign and is never touched.
 */
import { type NetworkConfig, networkFamilies, subnetRange } from '../../config/network-config.ts';
import { rangeHolds, type SubnetRange } from '../../config/subnet-range.ts';
import { cidrBase, cidrCovers, cidrFamily } from '../../lib/net/cidr.ts';
import type { Link } from '../../lib/net/link.ts';
import type { VxlanDevice } from '../../linux/desired-state.ts';
import type { ActualRoute } from '../../linux/kernel.ts';
import { MAIN_TABLE } from '../../linux/ownership.ts';

/** The protocols of flannel's routes: `boot`, which is the default, and from flannel 0.29 on a number of its own. */
const PROTOCOLS: readonly number[] = [3, 77];
/** The metric that the kernel gives to a route for which nobody chose any. */
const METRICS = { 4: 0, 6: 1024 } as const;
const DEVICE_NAME = /^flannel(-v6)?\.\d+$/;

/** The devices and subnet ranges of flannel's network on this host, by which flannel's routes are recognised. */
export interface FlannelNetwork {
  /** The names of flannel's vxlan devices. */
  readonly devices: ReadonlySet<string>;
  /** The subnets that flannel hands out, in each family of the network. */
  readonly ranges: readonly SubnetRange[];
  /**
   * True if machines outside the cluster may use the unleased subnets. Routes to those subnets may then be the
   * administrator's.
   */
  readonly isShared?: boolean;
}

export const NO_FLANNEL: FlannelNetwork = { devices: new Set(), ranges: [] };

/** Whether a link is flannel's version of `device`: a plain VXLAN device with its name, VNI and port, but no alias. */
export function isFlannelDevice(
  { name, kind, alias, vxlan }: Link,
  device: Pick<VxlanDevice, 'name' | 'vni' | 'port'>,
): boolean {
  if (name !== device.name || kind !== 'vxlan' || alias !== null || vxlan === null) return false;
  return vxlan.plain && vxlan.vni === device.vni && vxlan.port === device.port;
}

/**
 * Whether flannel made a route: either a route via another host, or the blackhole route of `-ip-blackhole-route`.
 * `isLeased` says that a peer has the destination, which then need not have the range's prefix length.
 */
export function isFlannelRoute(route: ActualRoute, flannel: FlannelNetwork, isLeased = false): boolean {
  const { table, dst, type, via, metric, protocol, plain } = route;
  if (table !== MAIN_TABLE || !PROTOCOLS.includes(protocol) || metric !== METRICS[cidrFamily(dst)])
    return false;
  if (!plain || route.tos !== undefined) return false;
  if (isTunnelRoute(route, flannel)) return true;
  if (!isLeased && flannel.isShared) return false;
  if (!isLeased && !flannel.ranges.some((range) => rangeHolds(range, dst))) return false;
  return type === 'other' || via !== null;
}

/**
 * Whether a route goes through flannel's device, via the base address of its own destination. That shape is flannel's at any
 * prefix length, which matters because the podCIDR of a deleted Node need not have the length of this Node's.
 */
function isTunnelRoute({ dst, via, iface }: ActualRoute, { devices, ranges }: FlannelNetwork): boolean {
  if (iface === null || !devices.has(iface) || via !== cidrBase(dst)) return false;
  return ranges.some(({ network }) => cidrCovers(network, dst));
}

/** Whether an interface or a route may come from flannel. This is a guess, to be used only for hints to users. */
export function looksLikeFlannel(iface: string | null, route: ActualRoute | null): boolean {
  if (iface !== null && DEVICE_NAME.test(iface)) return true;
  return route !== null && PROTOCOLS.includes(route.protocol) && route.via !== null && route.metric === 0;
}

/** The network that flannel served here, from the configuration and the names of its vxlan devices. */
export function flannelNetwork(config: NetworkConfig, devices: readonly string[]): FlannelNetwork {
  const ranges = networkFamilies(config).flatMap((family) => subnetRange(config, family) ?? []);
  return { devices: new Set(devices), ranges };
}
