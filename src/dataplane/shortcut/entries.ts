/** Computes the entries of the shortcut's maps from what the firewall permits, and from the kernel's links and routes. Pure. */
import { groupBy } from '../../lib/collections/group-by.ts';
import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrLength,
  cidrOf,
  cidrsOverlap,
  netmask,
} from '../../lib/net/cidr.ts';
import { type Ip, ipToBytes } from '../../lib/net/ip.ts';
import type { Link } from '../../lib/net/link.ts';
import { macToBytes } from '../../lib/net/mac.ts';
import { RTN } from '../../linux/netlink/constants.ts';
import type { BridgePort } from '../../linux/netlink/devices/bridge-ports.ts';
import type { RouteMessage } from '../../linux/netlink/messages.ts';
import { ROUTE_PROTOCOL } from '../../linux/ownership.ts';
import { LOCAL, PEER, SOURCE, SOURCES_MAX } from './layout.ts';
import type { ShortcutContainer, ShortcutNetwork, ShortcutPeer } from './wanted.ts';

const TCP_IP_HEADER_BYTES = 40;

export type Entries = ReadonlyMap<Ip, Buffer>;

export interface HostFacts {
  /** All interfaces by name, and the names of those that have the program. */
  readonly links: ReadonlyMap<string, Link>;
  readonly attached: ReadonlySet<string>;
  /** The routes of the main table that overlap the networks, and those to this host's own addresses. */
  readonly routes: readonly RouteMessage[];
}

/**
 * The local addresses that the kernel routes to their bridge, and whose container has one port there. A container on several
 * bridges may send to the shared network by any of them, so its address there is left out.
 */
export function localEntries(
  network: ShortcutNetwork,
  containers: readonly ShortcutContainer[],
  portsByPid: ReadonlyMap<number, readonly BridgePort[]>,
  { links, attached, routes }: HostFacts,
): Entries {
  const entries = new Map<Ip, Buffer>();
  const bridge = links.get(network.bridge);
  if (!bridge?.up || bridge.mac === null) return entries;
  const nearby = routes
    .filter(({ dst }) => cidrsOverlap(dst, network.local))
    .toSorted((a, b) => cidrLength(b.dst) - cidrLength(a.dst) || a.metric - b.metric);

  for (const { address, pid, acceptsConnections } of containers) {
    if (!cidrContains(network.local, address)) continue;
    const route = nearby.find(({ dst }) => cidrContains(dst, address));
    if (route?.type !== RTN.unicast || route.index !== bridge.index || route.gateway !== null) continue;
    const ports =
      portsByPid.get(pid)?.filter((each) => network.isShared || each.bridge === bridge.name) ?? [];
    const port = ports.length === 1 ? links.get(ports[0]?.name ?? '') : undefined;
    if (port?.master !== bridge.index || port.index !== ports[0]?.index || !attached.has(port.name)) continue;

    const value = Buffer.alloc(LOCAL.bytes);
    value.set(ipToBytes(address), LOCAL.address);
    value.writeUInt32LE(port.index, LOCAL.port);
    value.set(ipToBytes(netmask(4, cidrLength(network.range))), LOCAL.rangeMask);
    value.set(ipToBytes(netmask(4, cidrLength(network.local))), LOCAL.sliceMask);
    value.writeUInt32LE(Math.min(bridge.mtu, port.mtu, route.mtu ?? port.mtu), LOCAL.mtu);
    value.writeUInt8(Number(acceptsConnections), LOCAL.acceptsConnections);
    value.set(macToBytes(bridge.mac), LOCAL.bridgeMac);
    entries.set(address, value);
  }
  return entries;
}

/**
 * The peers' subnets or slices that tsflannel's route alone covers. A foreign route, such as a ban of one address, leaves the
 * whole subnet to the ordinary path.
 */
export function peerEntries({ local, peers }: ShortcutNetwork, facts: HostFacts): Entries {
  const length = cidrLength(local);
  const narrow = facts.routes.filter(({ dst }) => cidrLength(dst) >= length);
  const routesIn: ReadonlyMap<Cidr, readonly RouteMessage[]> = groupBy(narrow, ({ dst }) =>
    cidrOf(cidrBase(dst), length),
  );
  const linksByIndex = new Map(facts.links.values().map((link) => [link.index, link]));
  const entries = new Map<Ip, Buffer>();
  for (const peer of peers) {
    const [route, ...others] = routesIn.get(peer.slice) ?? [];
    if (route?.dst !== peer.slice || route.protocol !== ROUTE_PROTOCOL || others.length > 0) continue;
    const exit = linksByIndex.get(route.index ?? 0);
    const value =
      exit?.up && route.gateway !== null ? peerValue(peer, route, route.gateway, exit, facts) : null;
    if (value !== null) entries.set(cidrBase(peer.slice), value);
  }
  return entries;
}

/** Null if the peer's packets may arrive by an interface without the program, so that conntrack would see one direction. */
function peerValue(
  { slice, sources, clampMtu }: ShortcutPeer,
  route: RouteMessage,
  gateway: Ip,
  exit: Link,
  { links, attached }: HostFacts,
): Buffer | null {
  if (!attached.has(exit.name) || sources.some(({ iface }) => links.has(iface) && !attached.has(iface)))
    return null;
  const value = Buffer.alloc(PEER.bytes);
  value.set(ipToBytes(cidrBase(slice)), PEER.address);
  value.writeUInt32LE(exit.index, PEER.interfaceIndex);
  value.set(ipToBytes(gateway), PEER.gateway);
  value.writeUInt32LE(Math.min(exit.mtu, route.mtu ?? exit.mtu), PEER.mtu);
  value.writeUInt32LE(clampMtu === null ? 0 : clampMtu - TCP_IP_HEADER_BYTES, PEER.mss);
  // The rules record the MACs of a watched source, so they have to see its packets.
  const usable = sources.filter(({ isWatched }) => !isWatched).slice(0, SOURCES_MAX);
  for (const [place, { iface, mac }] of usable.entries()) {
    const at = PEER.sources + place * SOURCE.bytes;
    value.writeUInt32LE(links.get(iface)?.index ?? 0, at + SOURCE.interfaceIndex);
    if (mac === null) value.writeUInt8(1, at + SOURCE.isAnyMac);
    else value.set(macToBytes(mac), at + SOURCE.mac);
  }
  return value;
}
