/**
 * Implements the data plane's `Kernel` for Linux. It translates between interface names and indexes, reads everything
 * that tsflannel owns into one state, and passes on events that this process did not cause itself. Differences between IPv4 and
 * IPv6 are evened out here.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { concat } from '../../../lib/collections/immutable.ts';
import { type Cidr, cidrBase, cidrLength, cidrsOverlap } from '../../../lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip } from '../../../lib/net/ip.ts';
import type { Link, RouteAnswer } from '../../../lib/net/link.ts';
import type { Mac } from '../../../lib/net/mac.ts';
import { type Neighbour, WIREGUARD_DEVICE } from '../../desired-state.ts';
import {
  type ActualFdbEntry,
  type ActualRoute,
  type ActualRule,
  type ActualState,
  type ActualWireguard,
  type Kernel,
  type KernelEvent,
  nextHopsOf,
  type Op,
  type OpFailure,
  type RoutedPacket,
} from '../../kernel.ts';
import { isBuiltInRule, isOurRoute, ROUTE_PROTOCOL } from '../../ownership.ts';
import { type CoarseNetwork, coarseNetwork, coarsen } from '../coarse-network.ts';
import type { Request } from '../codec.ts';
import { NUD, RT_TABLE, RTN, RTNH_F } from '../constants.ts';
import { isWireguardOp, WireguardHandle } from '../devices/wireguard.ts';
import { type EventFilter, FILTER_NETWORKS_MAX } from '../event-filter.ts';
import { NetlinkHandle } from '../handle.ts';
import { type NeighbourMessage, type RouteMessage, resolvedNeighbour } from '../messages.ts';
import { type MonitorEvent, NetlinkMonitor } from './monitor.ts';
import { findNeighbour, requestsOf } from './requests.ts';

/** How long to wait for ARP or NDP replies. A host on the same L2 needs a fraction of this time. */
const ANSWER_MS = 20;
/** Matches the name that Docker gives to the host's end of a container's veth. Those of CNI have eight digits. */
const DOCKER_VETH = /^veth[\da-f]{7}$/;

export class NetlinkKernel implements Kernel, AsyncDisposable {
  readonly #handle = new NetlinkHandle();
  readonly #wireguard = new WireguardHandle();
  readonly #monitor: NetlinkMonitor;
  readonly #watchedNetworks = new Map<string, readonly CoarseNetwork[]>();
  #routesIn: readonly CoarseNetwork[] | null = null;
  readonly #listeners = new Set<(event: KernelEvent) => void>();
  #indexes: ReadonlyMap<string, number> = new Map();
  #names: ReadonlyMap<number, string> = new Map();
  /** The interface names, by index, that link events have announced since the links were last listed. */
  readonly #announcedNames = new Map<number, string>();
  /** Our routes as they were last listed, so that an unchanged list gives the same object again. */
  #ours: {
    readonly lists: readonly (readonly RouteMessage[])[];
    readonly names: ReadonlyMap<number, string>;
    readonly routes: readonly ActualRoute[];
  } = { lists: [], names: new Map(), routes: [] };
  /** The results of `#ourRouteOf`. Cleared when half of them are outdated. */
  readonly #converted = new Map<RouteMessage, ActualRoute>();
  /** The indexes of vxlan devices. */
  #tunnels: readonly number[] = [];
  /**
   * The FDB entries set by the last `apply` whose events are still to come. FDB events lack our netlink port id, so the
   * event filter cannot drop them as our own.
   */
  #ownFdbEvents = new Set<string>();
  #macsOn: string | null = null;
  #filterInPlace: EventFilter | null = null;
  /** The cached default routes; null once an event may have changed them. Listing them walks the whole table. */
  #defaults: readonly ActualRoute[] | null = null;
  #changesOfDefaults = 0;

  private constructor() {
    this.#monitor = new NetlinkMonitor(this.#filter(), (event) => this.#onEvent(event));
  }

  /** Opens the sockets in the network namespace of the calling thread. Throws a NetlinkError. */
  static open(): NetlinkKernel {
    return new NetlinkKernel();
  }

  /** The interfaces of this host and their addresses. */
  async interfaces(): Promise<Pick<ActualState, 'links' | 'addresses'>> {
    const links = await this.#links();
    const addresses = (await this.#handle.addresses()).flatMap(({ index, ...address }) =>
      this.#withName(index, (iface) => ({ ...address, iface })),
    );
    return { links, addresses };
  }

  async read(): Promise<ActualState> {
    const { links, addresses } = await this.interfaces();
    const lists: (readonly RouteMessage[])[] = [];
    const rules: ActualRule[] = [];
    const withoutFirstRule: Family[] = [];
    for (const family of FAMILIES) {
      lists.push(await this.#handle.routesOf(family, ROUTE_PROTOCOL));
      const all = await this.#handle.rules(family);
      rules.push(...all.filter((rule) => !isBuiltInRule(rule)));
      // An empty list does not count: it means that the kernel lacks this address family or policy routing.
      if (all.length > 0 && !all.some((rule) => rule.priority === 0 && isBuiltInRule(rule)))
        withoutFirstRule.push(family);
    }
    const broadcasts = await this.#handle.routesIn(RT_TABLE.local, RTN.broadcast);
    const neighbours: Neighbour[] = [];
    const fdb: ActualFdbEntry[] = [];
    for (const { index, name } of links.filter(({ kind }) => kind === 'vxlan')) {
      neighbours.push(...(await this.#handle.neighbours(index)).flatMap((entry) => neighbourOf(name, entry)));
      fdb.push(...(await this.#handle.fdb(index)).flatMap((entry) => fdbEntryOf(name, entry)));
    }
    const hasWireguard = links.some(({ name, kind }) => name === WIREGUARD_DEVICE && kind === 'wireguard');
    return {
      links,
      addresses,
      routes: this.#routesOf(lists),
      rules,
      ...(withoutFirstRule.length > 0 && { withoutFirstRule }),
      broadcasts: broadcasts
        .filter(({ dst }) => cidrLength(dst) === 32)
        .flatMap(({ index, dst }) => this.#withName(index, (iface) => ({ ip: cidrBase(dst), iface }))),
      neighbours,
      fdb,
      ...(hasWireguard && { wireguard: await this.#wireguard.read() }),
    };
  }

  readWireguard(device?: string): Promise<ActualWireguard | null> {
    return this.#wireguard.readIfPresent(device);
  }

  /** Whether the kernel has WireGuard. Loads its module. */
  supportsWireguard(): Promise<boolean> {
    return this.#wireguard.isSupported();
  }

  async apply(ops: readonly Op[]): Promise<readonly OpFailure[]> {
    const failures: OpFailure[] = [];
    this.#ownFdbEvents = new Set(ops.filter((op) => op.kind === 'fdb-set').map(({ entry }) => fdbKey(entry)));
    // A device has no index until it is created, so apply the operations in two parts: up to the last creation, then
    // the rest.
    const lastDevice = ops.findLastIndex(({ kind }) => kind === 'device-create') + 1;
    for (const part of [ops.slice(0, lastDevice), ops.slice(lastDevice)]) {
      if (part.length === 0) continue;
      await this.#links();
      failures.push(...(await this.#applyPart(part)));
    }
    return failures;
  }

  async lookup(ip: Ip): Promise<RouteAnswer | null> {
    const route = await this.#handle.lookup(ip);
    if (route === null) return null;
    await this.#learnNames([route]);
    return {
      type: ANSWER_TYPES.get(route.type) ?? 'other',
      iface: this.#nameOf(route.index),
      gateway: route.gateway,
      src: route.src,
    };
  }

  async neighboursOn(iface: string, wanted: readonly Ip[] = []): Promise<ReadonlyMap<Ip, Mac>> {
    const index = (await this.#links()).find(({ name }) => name === iface)?.index;
    if (index === undefined) return new Map();
    const known = macsOf(await this.#handle.neighbours(index));
    const unknown = wanted.filter((ip) => !known.has(ip));
    if (unknown.length === 0) return known;
    await this.#resolve(iface, index, unknown);
    return macsOf(await this.#handle.neighbours(index));
  }

  /** Makes the kernel look up the MACs of `ips` by ARP or NDP. Waits until all have replied, at most `ANSWER_MS`. */
  async #resolve(iface: string, index: number, ips: readonly Ip[]): Promise<void> {
    const missing = new Set(ips);
    const known = new AbortController();
    const stopListening = this.onEvent((event) => {
      if (event.kind === 'mac' && event.iface === iface) missing.delete(event.ip);
      if (missing.size === 0) known.abort();
    });
    await this.#handle.change(ips.map((ip) => findNeighbour(index, ip)));
    await delay(ANSWER_MS, undefined, { signal: known.signal }).catch(() => undefined); // aborted: all are known
    stopListening();
  }

  watchMacsOn(iface: string): void {
    this.#macsOn = iface;
    this.#setFilter();
  }

  async match(ips: readonly Ip[]): Promise<readonly (ActualRoute | null)[]> {
    const routes = await this.#handle.match(ips);
    await this.#learnNames(routes);
    return routes.map((route) => (route === null ? null : this.#routeOf(route)));
  }

  async tableOf({ to, from, iif, mark }: RoutedPacket): Promise<number | null> {
    const index = iif === undefined ? undefined : this.#indexes.get(iif);
    const route = await this.#handle.routeFor(to, { src: from, index, mark });
    // A rule that drops a packet yields an errno in IPv4, and a route without a table in IPv6.
    return typeof route === 'string' || route.table === 0 ? null : route.table;
  }

  async foreignRoutes(network: Cidr): Promise<readonly ActualRoute[]> {
    return await this.#foreignAmong(await this.#handle.mainRoutes(network), network);
  }

  /** Foreign unicast routes outside the main table that overlap `network`, such as a VPN's. Rejects with a KernelError. */
  async policyRoutes(network: Cidr): Promise<readonly ActualRoute[]> {
    const routes = (await this.#handle.unicastRoutes(network)).filter(({ table }) => table !== RT_TABLE.main);
    return await this.#foreignAmong(routes, network);
  }

  async #foreignAmong(routes: readonly RouteMessage[], network: Cidr): Promise<readonly ActualRoute[]> {
    await this.#learnNames(routes);
    return routes
      .map((route) => this.#routeOf(route))
      .filter((route) => !isOurRoute(route) && cidrsOverlap(route.dst, network));
  }

  async defaultRoutes(): Promise<readonly ActualRoute[]> {
    if (this.#defaults !== null) return this.#defaults;
    const seen = this.#changesOfDefaults;
    const found: RouteMessage[] = [];
    for (const family of FAMILIES) found.push(...(await this.#handle.defaultRoutes(family)));
    await this.#learnNames(found);
    const routes = found.map((route) => this.#routeOf(route));
    // If a default route changed while they were listed, the list may be outdated and is not kept.
    if (seen === this.#changesOfDefaults) this.#defaults = routes;
    return routes;
  }

  watchNetworks(owner: string, networks: readonly Cidr[]): void {
    this.#watchedNetworks.set(owner, coarsen(networks.map(coarseNetwork), FILTER_NETWORKS_MAX));
    this.#routesIn = coarsen([...this.#watchedNetworks.values()].flat(), FILTER_NETWORKS_MAX);
    this.#setFilter();
  }

  onEvent(listener: (event: KernelEvent) => void): () => void {
    this.#listeners.add(listener);
    return () => {
      this.#listeners.delete(listener);
    };
  }

  close(): void {
    this.#monitor.close();
    this.#handle.close();
    this.#wireguard.close();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }

  async #links(): Promise<readonly Link[]> {
    const links = await this.#handle.links();
    this.#announcedNames.clear();
    this.#indexes = new Map(links.map(({ name, index }) => [name, index]));
    const names = new Map(links.map(({ name, index }) => [index, name]));
    if (!isDeepStrictEqual(names, this.#names)) this.#names = names;
    this.#tunnels = links.filter(({ kind }) => kind === 'vxlan').map(({ index }) => index);
    this.#setFilter();
    return links;
  }

  /** Makes sure that the names of the routes' interfaces are known. */
  async #learnNames(routes: readonly (RouteMessage | null)[]): Promise<void> {
    const isUnknown = ({ index }: Pick<RouteMessage, 'index'>): boolean =>
      index !== null && !this.#names.has(index);
    if (routes.some((route) => route !== null && (isUnknown(route) || route.nextHops?.some(isUnknown))))
      await this.#links();
  }

  #filter(): EventFilter {
    const macsIndex = this.#macsOn === null ? undefined : this.#indexes.get(this.#macsOn);
    return {
      ownPort: this.#handle.portId,
      protocol: ROUTE_PROTOCOL,
      neighboursOn: macsIndex === undefined ? this.#tunnels : [...this.#tunnels, macsIndex],
      routesIn: this.#routesIn,
    };
  }

  #setFilter(): void {
    const filter = this.#filter();
    if (isDeepStrictEqual(filter, this.#filterInPlace)) return;
    this.#monitor.setFilter(filter);
    this.#filterInPlace = filter;
  }

  async #applyPart(ops: readonly Op[]): Promise<readonly OpFailure[]> {
    // WireGuard has a socket of its own. Its settings come first, because routes need its peers.
    const failures = [...(await this.#wireguard.apply(ops.filter(isWireguardOp)))];
    const requests: Request[] = [];
    const owners: Op[] = [];
    for (const op of ops) {
      const bodies = requestsOf(op, (iface) => this.#indexes.get(iface));
      if (bodies === null && !isGone(op, 'ENODEV'))
        failures.push({ op, code: 'ENODEV', text: 'the interface does not exist' });
      for (const body of bodies ?? []) {
        requests.push(body);
        owners.push(op);
      }
    }
    const failed = new Set<Op>();
    for (const [place, { code, reason }] of await this.#handle.change(requests)) {
      const op = owners[place];
      // Report only the first error of an operation; later messages fail because the first one did.
      if (op === undefined || failed.has(op)) continue;
      failed.add(op);
      if (!isGone(op, code)) failures.push({ op, code, text: reason });
    }
    return failures;
  }

  #onEvent(event: MonitorEvent): void {
    for (const seen of this.#eventsOf(event)) {
      if (mayChangeDefaults(seen, this.#defaults)) {
        this.#defaults = null;
        this.#changesOfDefaults++;
      }
      for (const listener of [...this.#listeners]) listener(seen);
    }
  }

  #eventsOf(event: MonitorEvent): readonly KernelEvent[] {
    switch (event.kind) {
      case 'link': {
        const { index, name, vxlan, master } = event.link;
        const known = this.#nameOf(index);
        this.#announcedNames.set(index, name);
        const names = known === null ? [name] : [...new Set([known, name])];
        const facts = { vxlan: vxlan !== null, ...(master !== null && { port: index }) };
        return names.map((iface) => ({ kind: 'link', iface, ...facts }));
      }
      case 'address': {
        const iface = this.#nameOf(event.index) ?? this.#announcedNames.get(event.index) ?? null;
        // Nothing depends on these addresses. A pod's event stays, because a CNI bridge's rules depend on its ports.
        return event.isLinkLocal && DOCKER_VETH.test(iface ?? '') ? [] : [{ kind: 'address', iface }];
      }
      case 'fdb-set': {
        const iface = this.#nameOf(event.entry.index);
        if (iface === null) return [{ kind: 'neighbour', iface }];
        const [entry] = fdbEntryOf(iface, event.entry);
        const isOwn = entry !== undefined && this.#ownFdbEvents.delete(fdbKey(entry));
        return isOwn || iface === this.#macsOn ? [] : [{ kind: 'neighbour', iface }];
      }
      case 'neighbour': {
        const iface = this.#nameOf(event.index);
        if (iface === null || iface !== this.#macsOn) return [{ kind: 'neighbour', iface }];
        return event.resolved === null ? [] : [{ kind: 'mac', iface, ...event.resolved }];
      }
      case 'route':
      case 'rule':
      case 'overflow':
        return [event];
    }
  }

  /** Our routes. Returns the same object as long as neither the routes nor the interface names have changed. */
  #routesOf(lists: readonly (readonly RouteMessage[])[]): readonly ActualRoute[] {
    const { lists: before, names, routes } = this.#ours;
    if (names === this.#names && lists.every((list, place) => list === before[place])) return routes;
    const ours = concat(lists).map((route) => this.#ourRouteOf(route));
    if (this.#converted.size > 2 * ours.length) this.#converted.clear();
    this.#ours = { lists, names: this.#names, routes: ours };
    return ours;
  }

  /** Like `#routeOf`, but returns the same object for a message as long as its interface keeps its name. */
  #ourRouteOf(message: RouteMessage): ActualRoute {
    const known = this.#converted.get(message);
    if (known?.plain && (known.type === 'unreachable' || known.iface === this.#nameOf(message.index)))
      return known;
    const route = this.#routeOf(message);
    this.#converted.set(message, route);
    return route;
  }

  #routeOf(route: RouteMessage): ActualRoute {
    const type = ROUTE_TYPES.get(route.type) ?? 'other';
    return {
      table: route.table,
      dst: route.dst,
      ...(route.tos !== 0 && { tos: route.tos }),
      type,
      via: route.gateway,
      // For IPv6 the kernel shows unreachable routes on `lo`.
      iface: type === 'unreachable' ? null : this.#nameOf(route.index),
      ...(route.nextHops && {
        nextHops: route.nextHops.map(({ gateway, index }) => ({ via: gateway, iface: this.#nameOf(index) })),
      }),
      onlink: (route.flags & RTNH_F.onlink) !== 0,
      src: route.src,
      mtu: route.mtu,
      ...(route.isMtuLocked && { isMtuLocked: true }),
      metric: route.metric,
      protocol: route.protocol,
      plain: route.plain,
    };
  }

  #nameOf(index: number | null): string | null {
    return index === null ? null : (this.#names.get(index) ?? null);
  }

  /**
   * Returns a list with the one entry that `make` builds from the interface's name. The list is empty if the interface
   * was created after the links were listed; the next `read` then finds the entry.
   */
  #withName<T>(index: number | null, make: (iface: string) => T): readonly T[] {
    const name = this.#nameOf(index);
    return name === null ? [] : [make(name)];
  }
}

/**
 * Whether an event may have changed the default routes. The kernel removes routes without an event when their interface
 * goes down or their preferred source address goes.
 */
function mayChangeDefaults(event: KernelEvent, defaults: readonly ActualRoute[] | null): boolean {
  switch (event.kind) {
    case 'overflow':
      return true;
    case 'route':
      return cidrLength(event.dst) === 0;
    case 'link':
    case 'address':
      if (event.iface === null || defaults === null) return true;
      return defaults.flatMap(nextHopsOf).some(({ iface }) => iface === event.iface);
    case 'neighbour':
    case 'mac':
    case 'rule':
      return false;
  }
}

const ROUTE_TYPES: ReadonlyMap<number, ActualRoute['type']> = new Map([
  [RTN.unicast, 'unicast'],
  [RTN.unreachable, 'unreachable'],
]);

const ANSWER_TYPES: ReadonlyMap<number, RouteAnswer['type']> = new Map([
  [RTN.unicast, 'unicast'],
  [RTN.local, 'local'],
  [RTN.broadcast, 'broadcast'],
  [RTN.multicast, 'multicast'],
]);

/** Whether a deletion failed because the entry is gone already. */
function isGone(op: Op, code: string): boolean {
  return op.kind.endsWith('-delete') && ['ENOENT', 'ESRCH', 'ENODEV', 'EADDRNOTAVAIL'].includes(code);
}

function neighbourOf(iface: string, { ip, mac, state }: NeighbourMessage): readonly Neighbour[] {
  return ip === null || mac === null || (state & NUD.permanent) === 0 ? [] : [{ iface, ip, mac }];
}

function macsOf(entries: readonly NeighbourMessage[]): ReadonlyMap<Ip, Mac> {
  return new Map(entries.flatMap((entry) => resolvedNeighbour(entry) ?? []).map(({ ip, mac }) => [ip, mac]));
}

/** Converts an FDB entry that is permanent or static. Returns nothing for an entry that the kernel learned by itself. */
function fdbEntryOf(iface: string, { ip, mac, state, plain }: NeighbourMessage): readonly ActualFdbEntry[] {
  if (mac === null || (state & (NUD.permanent | NUD.noarp)) === 0) return [];
  return [{ iface, mac, dst: plain ? ip : null }];
}

function fdbKey({ iface, mac, dst }: ActualFdbEntry): string {
  return `${iface} ${mac} ${dst}`;
}
