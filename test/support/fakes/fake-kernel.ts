/**
 * A kernel in memory, with those rules of the real one that the data plane depends on: a replace compares destination and
 * metric but not the owner, a next hop must be on a link, deleting a device deletes what is on it, and deleting an address
 * deletes the routes that prefer it. kernel-contract.ts runs the same tests on this kernel and the real one.
 *
 * A test plants faults with `failNext`. It acts as another program by changing the fields and calling `emit`.
 */

import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrFamily,
  cidrLength,
  cidrOf,
  cidrsOverlap,
  toCidr,
} from '../../../src/lib/net/cidr.ts';
import { type Family, type Ip, ipFamily, toIp } from '../../../src/lib/net/ip.ts';
import type { Link, LinkAddress, RouteAnswer } from '../../../src/lib/net/link.ts';
import type { Mac } from '../../../src/lib/net/mac.ts';
import {
  isWireguard,
  type Neighbour,
  type Route,
  type Rule,
  type VxlanDevice,
} from '../../../src/linux/desired-state.ts';
import {
  type ActualFdbEntry,
  type ActualRoute,
  type ActualRule,
  type ActualState,
  type Broadcast,
  type Kernel,
  KernelError,
  type KernelEvent,
  type Op,
  type OpFailure,
  type RoutedPacket,
} from '../../../src/linux/kernel.ts';
import {
  isOurRoute,
  LOOPBACK_LABEL,
  LOOPBACK_METRIC,
  MAIN_TABLE,
  ROUTE_PROTOCOL,
} from '../../../src/linux/ownership.ts';
import * as sample from '../samples/kernel.ts';

const PROTOCOL_KERNEL = 2;
const V6_KERNEL_METRIC = 256;

/** The name of an errno; null for success. */
type Outcome = string | null;

export class FakeKernel implements Kernel {
  links: readonly Link[] = [sample.link('lo', 1, { mtu: 65_536, loopback: true }), sample.link('eth0', 2)];
  addresses: readonly LinkAddress[] = [];
  routes: readonly ActualRoute[] = [];
  rules: readonly ActualRule[] = [];
  withoutFirstRule: readonly Family[] = [];
  broadcasts: readonly Broadcast[] = [];
  neighbours: readonly Neighbour[] = [];
  fdb: readonly ActualFdbEntry[] = [];
  /** Every operation that this kernel was asked to apply. */
  readonly applied: Op[] = [];
  reads = 0;
  /** Every address that `match` was asked about. */
  readonly matched: Ip[] = [];
  readonly #listeners = new Set<(event: KernelEvent) => void>();
  readonly #failing = new Map<Op['kind'] | 'read', number>();
  #nextIndex = 3;

  constructor() {
    this.addAddress('eth0', toIp('10.99.1.11'), 24);
    this.addAddress('eth0', toIp('fd00:99:1::11'), 64);
  }

  /** The next `times` operations of a kind, or reads, fail with EIO. */
  failNext(kind: Op['kind'] | 'read', times = 1): void {
    this.#failing.set(kind, times);
  }

  emit(event: KernelEvent): void {
    for (const listener of [...this.#listeners]) listener(event);
  }

  async interfaces(): Promise<Pick<ActualState, 'links' | 'addresses'>> {
    const { links, addresses } = await this.read();
    return { links, addresses };
  }

  async read(): Promise<ActualState> {
    this.reads++;
    if (this.#fails('read')) throw new KernelError('EIO', 'read', 'planted');
    const { links, addresses, rules, broadcasts, neighbours, fdb } = this;
    const routes = this.routes.filter(({ protocol }) => protocol === ROUTE_PROTOCOL);
    const state = { links, addresses, routes, rules, broadcasts, neighbours, fdb };
    const { withoutFirstRule } = this;
    return withoutFirstRule.length === 0 ? state : { ...state, withoutFirstRule };
  }

  async readWireguard(): Promise<null> {
    return null;
  }

  async apply(ops: readonly Op[]): Promise<readonly OpFailure[]> {
    const failures: OpFailure[] = [];
    for (const op of ops) {
      this.applied.push(op);
      const code = this.#fails(op.kind) ? 'EIO' : this.#apply(op);
      if (code !== null) failures.push({ op, code, text: 'refused by the fake' });
    }
    return failures;
  }

  async lookup(ip: Ip): Promise<RouteAnswer | null> {
    if (this.addresses.some((address) => address.ip === ip))
      return { type: 'local', iface: 'lo', gateway: null, src: ip };
    const best = this.#best(ip);
    if (best === null || best.type !== 'unicast') return null;
    const first =
      this.addresses.find((it) => it.iface === best.iface && ipFamily(it.ip) === ipFamily(ip))?.ip ?? null;
    return { type: 'unicast', iface: best.iface, gateway: best.via, src: best.src ?? first };
  }

  async neighboursOn(iface: string): Promise<ReadonlyMap<Ip, Mac>> {
    const here = this.neighbours.filter((neighbour) => neighbour.iface === iface);
    return new Map(here.map(({ ip, mac }) => [ip, mac]));
  }

  async match(ips: readonly Ip[]): Promise<readonly (ActualRoute | null)[]> {
    this.matched.push(...ips);
    return ips.map((ip) => {
      const best = this.#best(ip);
      return best?.type === 'unicast' ? best : null;
    });
  }

  /** This kernel evaluates no routing rule. */
  async tableOf({ to }: RoutedPacket): Promise<number | null> {
    return this.#best(to)?.type === 'unicast' ? MAIN_TABLE : null;
  }

  async foreignRoutes(network: Cidr): Promise<readonly ActualRoute[]> {
    return this.routes.filter(
      (route) => route.table === MAIN_TABLE && !isOurRoute(route) && cidrsOverlap(route.dst, network),
    );
  }

  async defaultRoutes(): Promise<readonly ActualRoute[]> {
    return this.routes.filter(({ table, dst }) => table === MAIN_TABLE && cidrLength(dst) === 0);
  }

  watchMacsOn(): void {
    // Only tests emit events.
  }

  watchNetworks(): void {
    // No event is filtered out.
  }

  onEvent(listener: (event: KernelEvent) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  link(name: string): Link | undefined {
    return this.links.find((link) => link.name === name);
  }

  /** Adds a route as another program would, with its event. */
  addRoute(route: ActualRoute): void {
    this.routes = [...this.routes, route];
    this.emit({ kind: 'route', table: route.table, protocol: route.protocol, dst: route.dst });
  }

  /** Adds an address and, as the kernel does, the route to its network. */
  addAddress(iface: string, ip: Ip, prefixLength: number, marked = false): void {
    const inet6 = ipFamily(ip) === 6;
    const label = inet6 ? null : marked ? LOOPBACK_LABEL : iface;
    const metric = inet6 && marked ? LOOPBACK_METRIC : 0;
    this.addresses = [...this.addresses, sample.address(iface, ip, { prefixLength, label, metric })];
    if (!inet6 && prefixLength === 32) return;
    const details = inet6 ? { metric: metric || V6_KERNEL_METRIC } : { src: ip };
    const connected = sample.foreignRoute(cidrOf(ip, prefixLength), {
      via: null,
      iface,
      protocol: PROTOCOL_KERNEL,
      ...details,
    });
    this.routes = [...this.routes, connected];
  }

  removeAddress(iface: string, ip: Ip): Outcome {
    const left = this.addresses.filter((address) => address.iface !== iface || address.ip !== ip);
    if (left.length === this.addresses.length) return 'EADDRNOTAVAIL';
    this.addresses = left;
    if (ipFamily(ip) === 6) this.#dropConnected(iface, ip);
    if (left.some((address) => address.ip === ip)) return null;
    this.routes =
      ipFamily(ip) === 4
        ? this.routes.filter(({ src, table }) => src !== ip || table !== MAIN_TABLE)
        : this.routes.map((it) => (it.src === ip ? { ...it, src: null } : it));
    return null;
  }

  setUp(name: string, up: boolean): void {
    this.links = this.links.map((link) => (link.name === name ? { ...link, up } : link));
    if (up) return;
    this.routes = this.routes.filter(({ iface }) => iface !== name);
    this.neighbours = this.neighbours.filter(({ iface }) => iface !== name);
    // IPv4 addresses stay. IPv6 addresses go, but routes keep them as their preferred source.
    this.addresses = this.addresses.filter(({ iface, ip }) => iface !== name || ipFamily(ip) === 4);
  }

  addVxlan(
    device: Omit<VxlanDevice, 'local'> & { readonly local: Ip | null },
    alias: string | null,
  ): Outcome {
    const { name, vni, port, local, learning, gbp, mac, mtu } = device;
    if (this.link(name) !== undefined) return 'EEXIST';
    const family = familyOf(local);
    if (this.links.some((it) => isVxlan(it, vni, port) && familyOf(it.vxlan?.local ?? null) === family))
      return 'EEXIST';
    const vxlan = { vni, port, local, learning, gbp, lower: null, plain: true };
    const link = sample.link(name, this.#nextIndex++, { kind: 'vxlan', alias, mac, mtu, vxlan });
    this.links = [...this.links, link];
    return null;
  }

  removeLink(name: string): Outcome {
    if (this.link(name) === undefined) return 'ENODEV';
    this.setUp(name, false);
    const elsewhere = ({ iface }: { readonly iface: string }): boolean => iface !== name;
    this.links = this.links.filter((link) => link.name !== name);
    for (const { iface, ip } of this.addresses) if (iface === name) this.removeAddress(iface, ip);
    this.broadcasts = this.broadcasts.filter(elsewhere);
    this.fdb = this.fdb.filter(elsewhere);
    return null;
  }

  #best(ip: Ip): ActualRoute | null {
    const [best] = this.routes
      .filter(({ table, dst }) => table === MAIN_TABLE && cidrContains(dst, ip))
      .sort((a, b) => cidrLength(b.dst) - cidrLength(a.dst) || a.metric - b.metric);
    return best ?? null;
  }

  #dropConnected(name: string, ip: Ip): void {
    this.routes = this.routes.filter(
      ({ protocol, iface, dst }) => protocol !== PROTOCOL_KERNEL || iface !== name || !cidrContains(dst, ip),
    );
  }

  #fails(kind: Op['kind'] | 'read'): boolean {
    const times = this.#failing.get(kind) ?? 0;
    this.#failing.set(kind, Math.max(0, times - 1));
    return times > 0;
  }

  #apply(op: Op): Outcome {
    switch (op.kind) {
      // This kernel has no WireGuard; test/guest/vm has one that does.
      case 'wireguard-set':
      case 'wireguard-peer-set':
      case 'wireguard-endpoint-set':
      case 'wireguard-peer-delete':
        return 'ENODEV';
      case 'device-create':
        return isWireguard(op.device) ? 'EOPNOTSUPP' : this.addVxlan(op.device, op.alias);
      case 'device-change':
        return isWireguard(op.device) ? 'ENODEV' : this.#changeDevice(op.device, op.alias, op.setMac);
      case 'device-delete':
        this.removeLink(op.name);
        return null;
      case 'address-add': {
        const { iface, address } = op.address;
        if (this.link(iface) === undefined) return 'ENODEV';
        this.addAddress(iface, cidrBase(address), cidrLength(address), op.marked);
        return null;
      }
      case 'address-delete':
        this.removeAddress(op.address.iface, op.address.ip);
        return null;
      case 'broadcast-delete':
        this.broadcasts = this.broadcasts.filter((broadcast) => broadcast.ip !== op.broadcast.ip);
        return null;
      case 'neighbour-set':
      case 'neighbour-delete': {
        const { iface, ip } = op.neighbour;
        if (this.link(iface) === undefined) return op.kind === 'neighbour-set' ? 'ENODEV' : null;
        const others = this.neighbours.filter((entry) => entry.iface !== iface || entry.ip !== ip);
        this.neighbours = op.kind === 'neighbour-set' ? [...others, op.neighbour] : others;
        return null;
      }
      case 'fdb-set':
      case 'fdb-delete': {
        const { iface, mac } = op.entry;
        if (this.link(iface) === undefined) return op.kind === 'fdb-set' ? 'ENODEV' : null;
        if (this.link(iface)?.kind !== 'vxlan') return 'EOPNOTSUPP';
        const others = this.fdb.filter((entry) => entry.iface !== iface || entry.mac !== mac);
        this.fdb = op.kind === 'fdb-set' ? [...others, op.entry] : others;
        return null;
      }
      case 'route-add':
        return this.#at(op.route) === undefined ? this.#setRoute(op.route) : 'EEXIST';
      case 'route-replace':
        return this.#setRoute(op.route);
      case 'route-delete':
        this.#deleteRoute(op.route);
        return null;
      case 'rule-add':
        if (this.rules.some((rule) => isSameRule(rule, op.rule))) return 'EEXIST';
        this.rules = [...this.rules, { ...op.rule, protocol: ROUTE_PROTOCOL, plain: true }];
        return null;
      case 'rule-delete': {
        const found = this.rules.find((rule) => isSameRule(rule, op.rule));
        this.rules = this.rules.filter((rule) => rule !== found);
        return null;
      }
    }
  }

  #changeDevice(device: VxlanDevice, alias: string, setMac: boolean): Outcome {
    const { name, vni, port, local, learning, mac, mtu } = device;
    const link = this.link(name);
    if (link?.vxlan == null) return link === undefined ? 'ENODEV' : 'EOPNOTSUPP';
    if (link.vxlan.vni !== vni || link.vxlan.port !== port) return 'EOPNOTSUPP';
    const vxlan = { ...link.vxlan, local, learning };
    if (setMac) this.neighbours = this.neighbours.filter(({ iface }) => iface !== name);
    const changed = { ...link, alias, mac: setMac ? mac : link.mac, mtu, up: true, vxlan };
    this.links = this.links.map((other) => (other === link ? changed : other));
    return null;
  }

  #setRoute(route: Route): Outcome {
    const { dst, iface, via, src, onlink } = route;
    const link = iface === null ? undefined : this.link(iface);
    if (iface !== null && link === undefined) return 'ENODEV';
    if (link?.up === false) return 'ENETDOWN';
    if (src !== null && !this.addresses.some(({ ip }) => ip === src)) return 'EINVAL';
    const onLink = (hop: Ip): boolean =>
      this.routes.some(
        (other) =>
          other.table === MAIN_TABLE &&
          other.iface === iface &&
          other.via === null &&
          cidrContains(other.dst, hop),
      );
    if (via !== null && onlink && this.#leadsElsewhere(via, iface)) return 'EINVAL';
    if (via !== null && !onlink && !isLinkLocal(via) && !onLink(via))
      return cidrFamily(dst) === 4 ? 'ENETUNREACH' : 'EHOSTUNREACH';
    const replaced = this.#at(route);
    this.routes = [...this.routes.filter((other) => other !== replaced), sample.installed(route)];
    return null;
  }

  /**
   * Whether a route other than a default route leads to an IPv6 gateway by another interface. Linux 6.18 refuses such a
   * gateway even with `onlink`; 7.3 accepts it.
   */
  #leadsElsewhere(via: Ip, iface: string | null): boolean {
    const best = ipFamily(via) === 6 ? this.#best(via) : null;
    return best?.type === 'unicast' && cidrLength(best.dst) > 0 && best.iface !== iface;
  }

  /** Finds a route by table, destination, type of service and metric: the kernel tells routes apart by these, whoever made them. */
  #at({ table, dst, tos, metric }: Route): ActualRoute | undefined {
    return this.routes.find(
      (it) => it.table === table && it.dst === dst && it.tos === tos && it.metric === metric,
    );
  }

  #deleteRoute({ table, dst, tos, metric, via, iface, protocol }: ActualRoute): void {
    const found = this.routes.find(
      (route) =>
        route.protocol === protocol &&
        route.table === table &&
        route.dst === dst &&
        route.tos === tos &&
        route.metric === metric &&
        route.via === via &&
        route.iface === iface,
    );
    this.routes = this.routes.filter((route) => route !== found);
  }
}

function isLinkLocal(ip: Ip): boolean {
  return cidrContains(toCidr('fe80::/10'), ip);
}

function isVxlan({ vxlan }: Link, vni: number, port: number): boolean {
  return vxlan?.vni === vni && vxlan.port === port;
}

/** The address family of a tunnel device's outer packets, from the device's local address. */
function familyOf(local: Ip | null): Family {
  return local === null ? 4 : ipFamily(local);
}

function isSameRule(a: ActualRule, b: Rule): boolean {
  return (
    a.protocol === ROUTE_PROTOCOL &&
    a.family === b.family &&
    a.priority === b.priority &&
    a.to === b.to &&
    a.iif === b.iif &&
    a.mark === b.mark &&
    a.mask === b.mask &&
    a.table === b.table
  );
}
