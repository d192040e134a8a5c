/**
 * Defines the marks (route protocol, metric, alias, label) that identify our devices, addresses, routes and rules in
 * the kernel. A restarted agent finds its entries by these marks alone and removes those that are no longer desired. An
 * unmarked entry belongs to another program and is never changed. Pure.
 */

import { ipFamily } from '../lib/net/ip.ts';
import type { Link, LinkAddress } from '../lib/net/link.ts';
import type { Mac } from '../lib/net/mac.ts';
import { type Route, TRANSIT_DEVICE } from './desired-state.ts';
import { MARKS } from './firewall/marks.ts';
import type { ActualRoute, ActualRule, ActualWireguard } from './kernel.ts';
import { PROBE_ROUTING } from './probes/probe-routing.ts';

/**
 * The protocol number of our routes and rules. It is free in /etc/iproute2/rt_protos, and no routing daemon uses it.
 */
export const ROUTE_PROTOCOL = 139;
/**
 * The metric of our routes. When the kernel replaces a route it looks at destination and metric, not at the protocol,
 * so a metric of our own keeps us from overwriting a foreign route.
 */
export const ROUTE_METRIC = 6473;
/** The metric of unreachable and spare routes. It is the highest, so any other route wins. */
export const LAST_RESORT_METRIC = 0xffff_ffff;
/** The routing table for containers' packets. */
export const MAIN_TABLE = 254;

/** The table of the host's own addresses, which the kernel consults before any other. */
export const LOCAL_TABLE = 255;
export const MAIN_RULE_PRIORITY = 32_766;
/** The tables of the three rules that the kernel starts with, by priority: `local`, `main` and `default`. */
const BUILT_IN_RULES: ReadonlyMap<number, number> = new Map([
  [0, LOCAL_TABLE],
  [MAIN_RULE_PRIORITY, MAIN_TABLE],
  [32_767, 253],
]);

/** The routing tables for IPv6 probes. */
const PROBE_TABLES: readonly number[] = Object.values(PROBE_ROUTING).map(({ table }) => table);

/** The tables for replies to forwarded ports, one for each host that forwards them. */
export const TRANSIT_TABLES = { first: MARKS.transitReply.value, count: 4_096 } as const;

function isOurTable(table: number): boolean {
  const { first, count } = TRANSIT_TABLES;
  return PROBE_TABLES.includes(table) || (table >= first && table < first + count);
}

/**
 * The nominal priority of our routing rule for the container network. It comes after our rules for probes, because
 * probes are also addressed to that network.
 */
export const RULE_PRIORITY_NETWORK = 66;
/**
 * Marks of our addresses on `lo`, because Linux 5.10 has no owner field for addresses. IPv4 addresses have a label;
 * IPv6 addresses cannot have one and are known by a metric.
 */
export const LOOPBACK_LABEL = 'lo:tsflannel';
export const LOOPBACK_METRIC = 6473;

const ALIAS_PREFIX = 'tsflannel:';

/** The alias (IFALIAS) by which devices of this node are known. */
export function aliasOf(nodeId: string): string {
  return `${ALIAS_PREFIX}${nodeId}`;
}

/** Whether a device is of a kind that we make. */
export function isTunnel({ kind }: Link): boolean {
  return kind === 'vxlan' || kind === 'wireguard';
}

/** Whether a device belongs to exactly this node, so that it may be deleted when it is no longer desired. */
export function isOurDevice(link: Link, nodeId: string): boolean {
  return isTunnel(link) && link.alias === aliasOf(nodeId);
}

/** Whether a device was created by tsflannel on this host, also under an earlier node id. */
export function wasMadeByUs(link: Link): boolean {
  return isTunnel(link) && (link.alias?.startsWith(ALIAS_PREFIX) ?? false);
}

/**
 * Whether we may take over a VXLAN device that has our device's name. We may if this host made it, perhaps under an
 * earlier node id, or if the agent was killed between creating the device and setting its alias. The second case is
 * recognised by the MAC, which is derived from the node id.
 */
export function isAdoptable(link: Link, mac: Mac): boolean {
  return wasMadeByUs(link) || (link.kind === 'vxlan' && link.alias === null && link.mac === mac);
}

/**
 * Whether we may take over a WireGuard device that has our device's name: either it has our alias, or it has neither
 * alias nor key, because the agent was killed right after creating it.
 */
export function isAdoptableWireguard(link: Link, settings: ActualWireguard | undefined): boolean {
  return (
    settings !== undefined && (wasMadeByUs(link) || (link.alias === null && settings.publicKey === null))
  );
}

/**
 * Whether a route is ours. In the main and local tables it must have our protocol and one of our metrics. In the probe
 * tables the protocol is enough; it is checked because other programs may have put routes there.
 */
export function isOurRoute({ table, protocol, metric }: ActualRoute): boolean {
  if (protocol !== ROUTE_PROTOCOL) return false;
  if (isOurTable(table)) return true;
  return (
    (table === MAIN_TABLE || table === LOCAL_TABLE) &&
    (metric === ROUTE_METRIC || metric === LAST_RESORT_METRIC)
  );
}

/** Whether a route carries containers' packets to a peer, as opposed to a route for probes, an unreachable or a spare route. */
export function leadsToPeer(route: Route): boolean {
  const { type, table, iface } = route;
  return type === 'unicast' && table === MAIN_TABLE && iface !== TRANSIT_DEVICE && !isSpare(route);
}

/**
 * Whether one of our routes is a spare, which takes over if the kernel deletes the preferred route together
 * with its source address.
 */
export function isSpare({ type, metric }: Pick<ActualRoute, 'type' | 'metric'>): boolean {
  return type === 'unicast' && metric === LAST_RESORT_METRIC;
}

/** Whether a routing rule is ours. Its priority is ignored, because it varies with the foreign rules on the host. */
export function isOurRule({ protocol, table, iif }: ActualRule): boolean {
  if (protocol !== ROUTE_PROTOCOL) return false;
  return table === MAIN_TABLE || table === LOCAL_TABLE || isOurTable(table) || iif === TRANSIT_DEVICE;
}

/** Whether a rule is one that the kernel starts with, at its original priority. */
export function isBuiltInRule(rule: ActualRule): boolean {
  return isCatchAll(rule) && BUILT_IN_RULES.get(rule.priority) === rule.table;
}

/** Whether a rule looks up its table for every packet. */
export function isCatchAll({ plain, to, iif, mask }: ActualRule): boolean {
  return plain && to === null && iif === undefined && mask === 0;
}

/** Whether an address is ours: any permanent global address on one of our devices, or a marked address on `lo`. */
export function isOurAddress(address: LinkAddress, ourDevices: ReadonlySet<string>): boolean {
  if (address.iface === 'lo') return isMarked(address);
  return ourDevices.has(address.iface) && address.scope === 'global' && address.permanent;
}

/** Whether an address on `lo` carries our mark. */
export function isMarked({ ip, label, metric }: LinkAddress): boolean {
  return ipFamily(ip) === 4 ? label === LOOPBACK_LABEL : metric === LOOPBACK_METRIC;
}
