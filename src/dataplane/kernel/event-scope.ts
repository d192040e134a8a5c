/** Decides which kernel events can affect a desired state, and so call for a pass of the reconciler. Pure. */
import { type Cidr, cidrBase, cidrLength, cidrOf, cidrsOverlap } from '../../lib/net/cidr.ts';
import type { DesiredState } from '../../linux/desired-state.ts';
import type { KernelEvent } from '../../linux/kernel.ts';
import { LOCAL_TABLE, MAIN_TABLE, ROUTE_PROTOCOL } from '../../linux/ownership.ts';

/** The parts of the kernel whose changes can affect a desired state. */
interface Scope {
  /** The networks that our routes in the main table lead to, without those that lie in another one. */
  readonly networks: readonly Cidr[];
  readonly vxlanDevices: ReadonlySet<string>;
  readonly interfaces: ReadonlySet<string | null>;
}

export function scopeOf({ devices, wireguard, addresses, routes, networks }: DesiredState): Scope {
  const vxlanDevices = new Set(devices.map(({ name }) => name));
  const others = [...addresses, ...routes].map(({ iface }) => iface);
  return {
    networks: networks ?? outermost(routes.filter(({ table }) => table === MAIN_TABLE).map(({ dst }) => dst)),
    vxlanDevices,
    // `lo` is included because it may hold the source address of direct routes.
    interfaces: new Set([...vxlanDevices, wireguard?.name ?? null, 'lo', ...others]),
  };
}

/**
 * Whether an event calls for a pass. ARP entries, foreign routes and the interfaces of containers change all the time,
 * and must not cause passes. An interface whose name is not known yet does cause one, because it may be a device that
 * tsflannel has just created.
 */
export function concerns(event: KernelEvent, { networks, vxlanDevices, interfaces }: Scope): boolean {
  switch (event.kind) {
    case 'overflow':
    case 'rule': // a foreign rule may come before ours, and rules change seldom
      return true;
    case 'mac':
      return false;
    case 'link':
      // A foreign VXLAN device may take the VNI that ours needs.
      return event.iface === null || event.vxlan || interfaces.has(event.iface);
    case 'address':
      return event.iface === null || interfaces.has(event.iface);
    case 'neighbour':
      return vxlanDevices.size > 0 && (event.iface === null || vxlanDevices.has(event.iface));
    case 'route':
      if (event.protocol === ROUTE_PROTOCOL) return true;
      if (event.table !== MAIN_TABLE && event.table !== LOCAL_TABLE) return false;
      return networks.some((network) => cidrsOverlap(network, event.dst));
  }
}

/**
 * The networks that are not contained in any of the others: usually just the container network. This is fast even for
 * thousands of disjoint networks, because each needs only one set lookup for each shorter prefix length.
 */
function outermost(networks: readonly Cidr[]): readonly Cidr[] {
  const all = new Set(networks);
  const lengths = [...new Set(networks.map(cidrLength))];
  return [...all].filter(
    (one) => !lengths.some((length) => length < cidrLength(one) && all.has(cidrOf(cidrBase(one), length))),
  );
}
