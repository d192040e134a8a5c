/**
 * Recognises what flannel left on a host that is taken over from it. flannel marks nothing, so only entries count that
 * flannel makes and hardly anybody else would: a vxlan device with flannel's name and no alias, and a route without
 * protocol or metric to exactly one subnet of those that flannel hands out. Where such a route leads does not matter:
 * flannel never removes the routes to hosts that are gone, and replaces those of others to the same subnet. Everything
 * else belongs to somebody else and is never touched. Pure.
 */
import { type NetworkConfig, networkFamilies, subnetRange } from '../config/network-config.ts';
import { rangeHolds, type SubnetRange } from '../config/subnet-range.ts';
import { cidrFamily } from '../net/cidr.ts';
import type { Link } from '../net/link.ts';
import type { VxlanDevice } from './desired-state.ts';
import type { ActualRoute } from './kernel.ts';
import { MAIN_TABLE } from './ownership.ts';

/** The protocol and metric that the kernel gives to a route for which nobody chose any. */
const PROTOCOL_BOOT = 3;
const METRICS = { 4: 0, 6: 1024 } as const;
const DEVICE_NAME = /^flannel(-v6)?\.\d+$/;

/** What is known of flannel's network on this host, by which its routes are recognised. */
export interface FlannelNetwork {
  /** The names of flannel's vxlan devices. */
  readonly devices: ReadonlySet<string>;
  /** The subnets that flannel hands out, in each family of the network. */
  readonly ranges: readonly SubnetRange[];
}

export const NO_FLANNEL: FlannelNetwork = { devices: new Set(), ranges: [] };

/** Whether a device is the one that flannel would make in the place of ours. */
export function isFlannelDevice(
  { name, kind, alias, vxlan }: Link,
  device: Pick<VxlanDevice, 'name' | 'vni' | 'port'>,
): boolean {
  if (name !== device.name || kind !== 'vxlan' || alias !== null || vxlan === null) return false;
  return vxlan.plain && vxlan.vni === device.vni && vxlan.port === device.port;
}

/** Whether flannel made a route: to a host, or with `-ip-blackhole-route` to nowhere. */
export function isFlannelRoute(route: ActualRoute, { ranges }: FlannelNetwork): boolean {
  const { table, dst, type, via, metric, protocol, plain } = route;
  if (table !== MAIN_TABLE || protocol !== PROTOCOL_BOOT || metric !== METRICS[cidrFamily(dst)]) return false;
  if (!plain || !ranges.some((range) => rangeHolds(range, dst))) return false;
  return type === 'other' || via !== null;
}

/** Whether something may come from flannel. Good enough for a hint to users, and for nothing else. */
export function looksLikeFlannel(iface: string | null, route: ActualRoute | null): boolean {
  if (iface !== null && DEVICE_NAME.test(iface)) return true;
  return route !== null && route.protocol === PROTOCOL_BOOT && route.via !== null && route.metric === 0;
}

/** The network that flannel served here, from the configuration and the names of its vxlan devices. */
export function flannelNetwork(config: NetworkConfig, devices: readonly string[]): FlannelNetwork {
  const ranges = networkFamilies(config).flatMap((family) => subnetRange(config, family) ?? []);
  return { devices: new Set(devices), ranges };
}
