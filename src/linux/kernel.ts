/**
 * The kernel as the data plane sees it: read everything that tsflannel owns, apply operations, listen to changes. `netlink/kernel.ts`
 * implements it for Linux and the tests for a kernel in memory; one contract suite runs on both.
 *
 * A host may have half a million foreign routes. A method that reads them all says so in its comment, and must not be
 * called periodically.
 */
import type { Cidr } from '../lib/net/cidr.ts';
import type { Family, Ip } from '../lib/net/ip.ts';
import type { Link, LinkAddress, RouteAnswer } from '../lib/net/link.ts';
import type { Mac } from '../lib/net/mac.ts';
import type {
  Device,
  FdbEntry,
  InterfaceAddress,
  Neighbour,
  Route,
  Rule,
  UdpEndpoint,
  WireguardDevice,
  WireguardPeer,
} from './desired-state.ts';

/** A route that is in the kernel. */
export interface ActualRoute extends Omit<Route, 'type'> {
  readonly type: Route['type'] | 'other';
  /** The next hops of a route that has several, and so has neither `via` nor `iface`. */
  readonly nextHops?: readonly NextHop[];
  readonly protocol: number;
  /** False if the route has something that ours never have, such as several next hops or other metrics than the MTU. */
  readonly plain: boolean;
}

export type NextHop = Pick<ActualRoute, 'via' | 'iface'>;

/** The next hops of a route, whether it has one or several. */
export function nextHopsOf(route: ActualRoute): readonly NextHop[] {
  return route.nextHops ?? [route];
}

/** A routing rule that is in the kernel. */
export interface ActualRule extends Rule {
  readonly protocol: number;
  /** True if the routing rule, like ours, matches on nothing but mark, destination and `iif`, and only looks up a table. */
  readonly plain: boolean;
  /** The source network; left out for any. */
  readonly from?: Cidr;
  /** Set if the rule applies to the packets that do not match its selectors (`ip rule add not`). */
  readonly isInverted?: true;
  /** Set if the rule also matches on something that is not listed here, such as a user or a port. */
  readonly hasOtherSelectors?: true;
  /** Set if the rule matches only the packets of VRFs (`l3mdev`). */
  readonly isForVrfs?: true;
  /** Left out if the rule simply looks up its table. `other`: it jumps, or suppresses some of the table's routes. */
  readonly action?: 'drop' | 'other';
}

/** A packet as routing rules see it. Without `iif` this host sends it. */
export interface RoutedPacket {
  readonly to: Ip;
  readonly from?: Ip;
  readonly iif?: string;
  readonly mark: number;
}

/** A permanent FDB entry of a VXLAN device. `dst` is null if the entry also sets a port, VNI, VLAN or interface. */
export interface ActualFdbEntry extends Omit<FdbEntry, 'dst'> {
  readonly dst: Ip | null;
}

/**
 * A broadcast route to one address in the local table. Kernels before 5.14 make one for the first address of each
 * subnet.
 */
export interface Broadcast {
  readonly ip: Ip;
  readonly iface: string;
}

/** The settings of the WireGuard device. They hold no secret, because `doctor --bundle` writes them to a file. */
export interface ActualWireguard {
  readonly publicKey: string | null;
  readonly port: number;
  readonly peers: readonly ActualWireguardPeer[];
}

export interface ActualWireguardPeer extends Omit<WireguardPeer, 'endpoint' | 'presharedKey'> {
  readonly endpoint: UdpEndpoint | null;
  /** The bytes of all authentic packets from the peer. */
  readonly receivedBytes: number;
  readonly presharedKeyDigest: string | null;
}

export interface ActualState {
  readonly links: readonly Link[];
  readonly addresses: readonly LinkAddress[];
  /** Routes of our protocol in all tables. */
  readonly routes: readonly ActualRoute[];
  /** All routing rules, apart from those that the kernel starts with. */
  readonly rules: readonly ActualRule[];
  /** The families whose rule "lookup local" is not at priority 0. Left out if there are none. */
  readonly withoutFirstRule?: readonly Family[];
  readonly broadcasts: readonly Broadcast[];
  /** Permanent neighbour entries of vxlan devices. */
  readonly neighbours: readonly Neighbour[];
  readonly fdb: readonly ActualFdbEntry[];
  /** The WireGuard settings; left out if no WireGuard device has the name that tsflannel uses. */
  readonly wireguard?: ActualWireguard;
}

/** A change in the settings of the WireGuard device. */
export type WireguardOp =
  | ({ readonly kind: 'wireguard-set' } & Pick<WireguardDevice, 'keyPair' | 'port'>)
  /**
   * Adds or updates a peer, but its endpoint only with `setEndpoint`. `replaceAllowedIps` first clears the peer's allowed
   * IPs, which may drop a packet.
   */
  | {
      readonly kind: 'wireguard-peer-set';
      readonly peer: WireguardPeer;
      readonly replaceAllowedIps: boolean;
      readonly setEndpoint: boolean;
    }
  /** Changes a peer's endpoint. Does nothing if there is no such peer. */
  | { readonly kind: 'wireguard-endpoint-set'; readonly publicKey: string; readonly endpoint: UdpEndpoint }
  | { readonly kind: 'wireguard-peer-delete'; readonly publicKey: string };

/** One change to the kernel. `set` and `replace` operations are atomic: no entry is deleted and then added again. */
export type Op =
  | WireguardOp
  | { readonly kind: 'device-create'; readonly device: Device; readonly alias: string }
  /**
   * Changes everything that can be changed in place (local address, MTU, learning, alias, up). The MAC is set only with
   * `setMac`, because setting it, even to the same value, makes the kernel forget the neighbours on the device.
   */
  | {
      readonly kind: 'device-change';
      readonly device: Device;
      readonly alias: string;
      readonly setMac: boolean;
    }
  | { readonly kind: 'device-delete'; readonly name: string }
  /**
   * Adds an address. `marked` tags it as ours by a label or metric, which is needed on `lo` because others use it
   * too.
   */
  | { readonly kind: 'address-add'; readonly address: InterfaceAddress; readonly marked: boolean }
  | { readonly kind: 'address-delete'; readonly address: LinkAddress }
  | { readonly kind: 'neighbour-set'; readonly neighbour: Neighbour }
  | { readonly kind: 'neighbour-delete'; readonly neighbour: Neighbour }
  | { readonly kind: 'fdb-set'; readonly entry: FdbEntry }
  | { readonly kind: 'fdb-delete'; readonly entry: ActualFdbEntry }
  /** Adds a route. Fails with EEXIST if any program has a route with the same destination and metric. */
  | { readonly kind: 'route-add'; readonly route: Route }
  /** Replaces a tsflannel route. */
  | { readonly kind: 'route-replace'; readonly route: Route }
  | { readonly kind: 'route-delete'; readonly route: ActualRoute }
  | { readonly kind: 'rule-add'; readonly rule: Rule }
  | { readonly kind: 'rule-delete'; readonly rule: ActualRule }
  | { readonly kind: 'broadcast-delete'; readonly broadcast: Broadcast };

export interface OpFailure {
  readonly op: Op;
  /** The name of the errno, such as `EEXIST`. */
  readonly code: string;
  /** The kernel's explanation, or a general one if it gives none. */
  readonly text: string;
}

/**
 * A change in the kernel that this process did not make itself, as far as the kernel can tell. If `iface` is
 * null, any interface may have changed.
 */
export type KernelEvent =
  /** `port` is the interface's index if it is a port, as of a bridge. */
  | { readonly kind: 'link'; readonly iface: string | null; readonly vxlan: boolean; readonly port?: number }
  | { readonly kind: 'address'; readonly iface: string | null }
  | { readonly kind: 'route'; readonly table: number; readonly protocol: number; readonly dst: Cidr }
  /** ARP, NDP and FDB entries. */
  | { readonly kind: 'neighbour'; readonly iface: string | null }
  /** The MAC of a neighbour, on the interface given to `watchMacsOn`. */
  | { readonly kind: 'mac'; readonly iface: string; readonly ip: Ip; readonly mac: Mac }
  | { readonly kind: 'rule' }
  /** Events were lost; anything may have changed. */
  | { readonly kind: 'overflow' };

/** The kernel could not be read, or gave no usable answer. */
export class KernelError extends Error {
  override readonly name: string = 'KernelError';
  /** The name of the errno, or `EBADMSG` for an answer that cannot be read. */
  readonly code: string;
  /** What was tried, such as `list routes`. */
  readonly op: string;
  /** The kernel's explanation, or a general one if it gives none. */
  readonly reason: string;

  constructor(code: string, op: string, reason: string, options?: ErrorOptions) {
    super(`${op}: ${reason} (${code})`, options);
    this.code = code;
    this.op = op;
    this.reason = reason;
  }
}

/**
 * The `onError` of a task that reads the kernel. Ignores a list that changes kept interrupting, because the task is
 * retried, and throws any other error.
 */
export function rethrowUnlessBusy(error: unknown): void {
  if (!(error instanceof KernelError && error.code === 'EINTR')) throw error;
}

export interface Kernel {
  /** Reads the whole state, never a part of it. Rejects with a KernelError. */
  read(): Promise<ActualState>;
  /** The part of `read` whose cost does not grow with the cluster. */
  interfaces(): Promise<Pick<ActualState, 'links' | 'addresses'>>;
  /** Reads only the WireGuard settings; null if there is no such device. Rejects with a KernelError. */
  readWireguard(): Promise<ActualWireguard | null>;
  /** Applies all operations in order, and continues after one that fails. Resolves to the failures. */
  apply(ops: readonly Op[]): Promise<readonly OpFailure[]>;
  /** The route that a packet to `ip` would take now; null if there is none. Rejects with a KernelError. */
  lookup(ip: Ip): Promise<RouteAnswer | null>;
  /**
   * The routing table entries for packets to these addresses, in the same order; null if there is none. Rejects with a
   * KernelError.
   */
  match(ips: readonly Ip[]): Promise<readonly (ActualRoute | null)[]>;
  /** The table whose route a packet would take now; null if there is none. Rejects with a KernelError. */
  tableOf(packet: RoutedPacket): Promise<number | null>;
  /**
   * The MACs of the neighbours on an interface, by IP address. Makes the kernel resolve the `wanted` addresses by ARP
   * or NDP, and waits briefly for the replies. Empty if there is no such interface. Rejects with a KernelError.
   */
  neighboursOn(iface: string, wanted?: readonly Ip[]): Promise<ReadonlyMap<Ip, Mac>>;
  /** Turns on `mac` events for the neighbours on this interface, and on no other. */
  watchMacsOn(iface: string): void;
  /** Foreign routes of the main table that overlap `network`. Walks the whole table. Rejects with a KernelError. */
  foreignRoutes(network: Cidr): Promise<readonly ActualRoute[]>;
  /** The default routes of the main table in both families, whoever made them. Rejects with a KernelError. */
  defaultRoutes(): Promise<readonly ActualRoute[]>;
  /**
   * Sets the networks for which the caller named `owner` wants route events. Events of foreign routes outside the
   * networks of all owners may be dropped, except those of default routes. Until the first call all events are sent.
   */
  watchNetworks(owner: string, networks: readonly Cidr[]): void;
  /** Adds a listener, and returns a function that removes it. */
  onEvent(listener: (event: KernelEvent) => void): () => void;
}
