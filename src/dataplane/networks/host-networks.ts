/**
 * The state of each named network on this host. A network is first placed (this host gets its slice of the
 * range, and its range is checked for conflicts), then isolated by the firewall. Only after that does it get
 * routes to peers, and may its bridge be created.
 */
import { isDeepStrictEqual } from 'node:util';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { LeaseSnapshot } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import {
  bridgeOf,
  hostCapacity,
  isRemoved,
  type NamedNetwork,
  type NetworksView,
} from '../../cluster/state/networks/named-network.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { type Cidr, cidrsOverlap } from '../../lib/net/cidr.ts';
import { commonPrefix, mergeCidrs } from '../../lib/net/cidr-set.ts';
import type { Kernel, KernelEvent } from '../../linux/kernel.ts';
import { ROUTE_PROTOCOL } from '../../linux/ownership.ts';
import type { Protection } from '../firewall/firewall.ts';
import { isPlaced, type PlacedNetwork, type Placement, placeNetworks } from './placement.ts';

export interface NetworkOnHost {
  readonly network: NamedNetwork;
  readonly bridge: string;
  /** This host's slice; null in the state `no-slice`. */
  readonly slice: Cidr | null;
  /** The MTU of containers. */
  readonly mtu: number;
  /**
   * The network's state on this host. `isolated`: the firewall protects the network, so its bridge may be created.
   * `pending`: not yet. `conflict` and `no-slice`: this host installs nothing for the network, and reports a
   * problem. `closed`: its rules were refused.
   */
  readonly state: 'isolated' | 'pending' | 'conflict' | 'no-slice' | 'closed';
  /** The failure of the firewall that keeps the network closed. */
  readonly failure?: Problem;
}

const NO_NETWORKS: NetworksView = { list: [], slots: [] };

export class HostNetworks {
  readonly #kernel: Kernel;
  readonly #nodeId: NodeId;
  readonly #listeners = new Set<() => void>();
  /** The networks of the last placement; null if the kernel has changed since. */
  #placedView: NetworksView | null = null;
  #placements: readonly Placement[] = [];
  #ranges: readonly Cidr[] = [];
  #linksWithoutMac: ReadonlySet<string> = new Set();
  #mtu = 0;
  /** The ids of the networks that the firewall has rules for. */
  #isolated: ReadonlySet<string> = new Set();
  /** The ids of the networks that an earlier process routed and that are still protected; empty after the first firewall pass. */
  #inherited: ReadonlySet<string> = new Set();
  /** The networks whose rules were refused, by bridge. */
  #closed: Protection['closedNetworks'] = new Map();
  #list: readonly NetworkOnHost[] = [];

  constructor(kernel: Kernel, nodeId: NodeId) {
    this.#kernel = kernel;
    this.#nodeId = nodeId;
  }

  /** Each network of the cluster, with its state on this host. It follows the leases after a short delay. */
  get list(): readonly NetworkOnHost[] {
    return this.#list;
  }

  /** The networks that the firewall has to isolate. */
  get placed(): readonly PlacedNetwork[] {
    return this.#placements.filter(isPlaced);
  }

  /**
   * The ids of the networks that may have routes to peers: only those that the firewall protects, because otherwise a
   * route would carry forged packets.
   */
  get routed(): ReadonlySet<string> {
    return this.#isolated.union(this.#inherited);
  }

  /** The interfaces on which a sender cannot be told by its MAC, such as those of VPNs. */
  get linksWithoutMac(): ReadonlySet<string> {
    return this.#linksWithoutMac;
  }

  get problems(): readonly Problem[] {
    return this.#placements.flatMap(({ network, slice, conflicts, hasBridge }) => {
      const { name, range } = network;
      if (isRemoved(network)) return [];
      if (slice === null)
        return problem('named-network-no-slice', { name, range, capacity: hostCapacity(range) });
      if (conflicts.length === 0) return [];
      return problem('named-network-conflict', { name, range, uses: conflicts, isActive: hasBridge });
    });
  }

  /** Calls the listener after each change of `list`. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Keeps the routes of these networks until the first firewall pass, so that a restart interrupts no traffic. */
  inherit(networks: readonly NamedNetwork[]): void {
    this.#inherited = new Set(networks.map(({ id }) => id));
  }

  /** Notes a kernel event. Returns true if it may have started or ended a conflict, so that `place` has to run. */
  noteEvent(event: KernelEvent): boolean {
    if (this.#ranges.length === 0 || !mayAffect(event, this.#ranges)) return false;
    this.#placedView = null;
    return true;
  }

  /** Places the networks of these leases. Resolves to whether `routed` has lost a network. Rejects with a KernelError. */
  async place(
    { networks = NO_NETWORKS, own, config }: LeaseSnapshot<NetworkConfig>,
    mtu: number,
  ): Promise<boolean> {
    const isUsable = own?.subnet != null && config.Backend.Type !== 'alloc';
    const view = isUsable ? networks : { ...networks, slots: [] };
    this.#mtu = mtu;
    if (!isDeepStrictEqual(view, this.#placedView)) {
      // Set before the kernel is read, so that an event during the read is not lost.
      this.#placedView = view;
      this.#placements = await this.#place(view).catch((error: unknown) => {
        this.#placedView = null;
        throw error;
      });
    }
    const before = this.routed.size;
    const placed = new Set(this.placed.map(({ network }) => network.id));
    const stillPlaced = (ids: ReadonlySet<string>): ReadonlySet<string> =>
      new Set([...ids].filter((id) => placed.has(id)));
    this.#isolated = stillPlaced(this.#isolated);
    this.#inherited = stillPlaced(this.#inherited);
    this.#publish();
    return this.routed.size < before;
  }

  /** Records that the firewall has the rules of all placed networks but the `closed` ones. Returns whether `routed` has changed. */
  markIsolated(closed: Protection['closedNetworks']): boolean {
    const before = this.routed;
    const open = this.placed.filter(({ network }) => !closed.has(bridgeOf(network)));
    this.#closed = closed;
    this.#isolated = new Set(open.map(({ network }) => network.id));
    this.#inherited = new Set();
    this.#publish();
    return !isDeepStrictEqual(this.#isolated, before);
  }

  async #place(view: NetworksView): Promise<readonly Placement[]> {
    const ranges = mergeCidrs(view.list.map(({ range }) => range));
    if (!isDeepStrictEqual(ranges, this.#ranges)) this.#kernel.watchNetworks('named-networks', ranges);
    this.#ranges = ranges;
    const all = commonPrefix(ranges);
    if (all === undefined) return [];
    // Read routes before links, so that a bridge created in between cannot have a route yet be missing from the links.
    const foreign = await this.#kernel.foreignRoutes(all);
    const { links, addresses } = await this.#kernel.interfaces();
    this.#linksWithoutMac = new Set(links.filter(({ mac }) => mac === null).map(({ name }) => name));
    return placeNetworks(view, this.#nodeId, { links, addresses, foreign });
  }

  #publish(): void {
    const list = this.#placements.map((placement): NetworkOnHost => {
      const { network, slice } = placement;
      const [bridge, state] = [bridgeOf(network), this.#stateOf(placement)];
      const failure = state === 'closed' ? this.#closed.get(bridge) : undefined;
      return { network, bridge, slice, mtu: this.#mtu, state, ...(failure && { failure }) };
    });
    if (isDeepStrictEqual(list, this.#list)) return;
    this.#list = list;
    for (const listener of this.#listeners) listener();
  }

  #stateOf(placement: Placement): NetworkOnHost['state'] {
    if (placement.slice === null) return 'no-slice';
    if (!isPlaced(placement)) return 'conflict';
    if (this.#closed.has(bridgeOf(placement.network))) return 'closed';
    return this.#isolated.has(placement.network.id) ? 'isolated' : 'pending';
  }
}

function mayAffect(event: KernelEvent, ranges: readonly Cidr[]): boolean {
  switch (event.kind) {
    case 'route':
      return event.protocol !== ROUTE_PROTOCOL && ranges.some((range) => cidrsOverlap(range, event.dst));
    // IPv4 routes vanish without an event when their interface goes down or loses its address.
    case 'link':
    case 'address':
      return event.iface !== null && !event.iface.startsWith('veth');
    case 'overflow':
      return true;
    default:
      return false;
  }
}
