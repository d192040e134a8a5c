/**
 * Tells which devices, addresses, routes and rules in the kernel are ours. An agent that was restarted finds its
 * entries by these marks alone and removes those that are no longer desired. What has no mark belongs to somebody else
 * and is never changed. Pure.
 */
import { ipFamily } from '../net/ip.ts';
import type { Link, LinkAddress } from '../net/link.ts';
import type { Mac } from '../net/mac.ts';
import type { Route } from './desired-state.ts';
import type { ActualRoute, ActualRule, ActualWireguard } from './kernel.ts';

/**
 * The protocol number of our routes and rules. It is free in /etc/iproute2/rt_protos, and no routing daemon uses it.
 */
export const ROUTE_PROTOCOL = 139;
/**
 * The metric of our routes. When the kernel replaces a route it looks at destination and metric, not at the protocol,
 * so a metric of our own keeps us from overwriting a foreign route.
 */
export const ROUTE_METRIC = 6473;
/** The metric of the unreachable route to the whole container network: any other route is better. */
export const LAST_RESORT_METRIC = 0xffff_ffff;
/** The routing table for containers' packets. */
export const MAIN_TABLE = 254;
/** Routing tables for probes, one for each path, and the firewall marks that lead probes there. */
export const PROBE_TABLE_DIRECT = 6473;
export const PROBE_TABLE_TUNNEL = 6474;
/**
 * The priorities of our rules. They come before the rules of others, whose tables know nothing of containers: VPNs begin at
 * about 5000, and rules for source addresses at 100. The rules for probes come first, because probes match the rule for
 * the container network as well.
 */
export const RULE_PRIORITY_DIRECT = 64;
export const RULE_PRIORITY_TUNNEL = 65;
export const RULE_PRIORITY_NETWORK = 66;
/** Our rules leave the lower priorities free: rules that are added without one need them to keep their order. */
export const RULE_PRIORITY_MIN = 8;
export const PROBE_MARK_DIRECT = 0x1000_0000;
export const PROBE_MARK_TUNNEL = 0x2000_0000;
export const PROBE_MARK_MASK = 0x3000_0000;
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

/** Whether a device was made by tsflannel on this host, also under an earlier node id. */
export function wasMadeByUs(link: Link): boolean {
  return isTunnel(link) && (link.alias?.startsWith(ALIAS_PREFIX) ?? false);
}

/**
 * Whether we may take over a device that has the name of ours. Either an earlier node id of this host left it, or the
 * agent was killed after it had made the device and before it had marked it. The MAC shows the latter, because it comes
 * from the node id.
 */
export function isAdoptable(link: Link, mac: Mac): boolean {
  return wasMadeByUs(link) || (link.kind === 'vxlan' && link.alias === null && link.mac === mac);
}

/** `isAdoptable` for the WireGuard device. One that we made and did not get to mark has no key yet. */
export function isAdoptableWireguard(link: Link, settings: ActualWireguard | undefined): boolean {
  return (
    settings !== undefined && (wasMadeByUs(link) || (link.alias === null && settings.publicKey === null))
  );
}

/**
 * Whether a route is ours. In the main table protocol and metric say so. The probe tables are ours anyway, but others
 * may have put routes there.
 */
export function isOurRoute({ table, protocol, metric }: ActualRoute): boolean {
  if (protocol !== ROUTE_PROTOCOL) return false;
  if (table === PROBE_TABLE_DIRECT || table === PROBE_TABLE_TUNNEL) return true;
  return table === MAIN_TABLE && (metric === ROUTE_METRIC || metric === LAST_RESORT_METRIC);
}

/** Whether a route is one that containers' packets take to a peer: no route for probes, and no unreachable one. */
export function leadsToPeer({ type, table }: Route): boolean {
  return type === 'unicast' && table === MAIN_TABLE;
}

/** Whether a rule is ours. Its priority does not count, because ours move ahead of foreign rules that divert probes. */
export function isOurRule({ protocol, table }: ActualRule): boolean {
  return protocol === ROUTE_PROTOCOL && [PROBE_TABLE_DIRECT, PROBE_TABLE_TUNNEL, MAIN_TABLE].includes(table);
}

/**
 * Whether a foreign rule would send probes to the main table, where all probes take the path in use. wg-quick adds
 * such a rule without a priority, and the kernel puts a rule without one before all others.
 */
export function divertsProbes(rule: ActualRule): boolean {
  return !isOurRule(rule) && rule.table === MAIN_TABLE && rule.priority <= RULE_PRIORITY_TUNNEL;
}

/** Whether an address is ours: every permanent one on a device of ours, and on `lo` one that is marked. */
export function isOurAddress(address: LinkAddress, ourDevices: ReadonlySet<string>): boolean {
  if (address.iface === 'lo') return isMarked(address);
  return ourDevices.has(address.iface) && address.scope === 'global' && address.permanent;
}

/** Whether an address on `lo` carries our mark. */
export function isMarked({ ip, label, metric }: LinkAddress): boolean {
  return ipFamily(ip) === 4 ? label === LOOPBACK_LABEL : metric === LOOPBACK_METRIC;
}
