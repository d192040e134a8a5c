/**
 * Tells which kernel events can affect a desired state, and so call for a pass of the reconciler. ARP entries, foreign
 * routes and the interfaces of containers change all the time, and none of that may cost a pass. Events that cannot be
 * told apart count as relevant. Pure.
 */
import { type Cidr, cidrBase, cidrLength, cidrOf, cidrsOverlap } from '../net/cidr.ts';
import type { DesiredState } from './desired-state.ts';
import type { KernelEvent } from './kernel.ts';
import { MAIN_TABLE, ROUTE_PROTOCOL } from './ownership.ts';

const TABLE_LOCAL = 255;

export class Relevance {
  /** The networks that our routes in the main table lead to, without those that lie in another one. */
  readonly networks: readonly Cidr[];
  readonly #devices: ReadonlySet<string>;
  readonly #interfaces: ReadonlySet<string | null>;

  constructor(desired: DesiredState) {
    const { devices, wireguard, addresses, routes } = desired;
    this.networks = outermost(routes.filter(({ table }) => table === MAIN_TABLE).map(({ dst }) => dst));
    this.#devices = new Set(devices.map(({ name }) => name));
    this.#interfaces = new Set([
      ...this.#devices,
      ...(wireguard ? [wireguard.name] : []),
      ...addresses.map(({ iface }) => iface),
      ...routes.map(({ iface }) => iface),
    ]);
  }

  concerns(event: KernelEvent): boolean {
    switch (event.kind) {
      case 'overflow':
        return true;
      case 'link':
        // A foreign vxlan device may take the VNI that ours needs.
        return event.iface === null || event.vxlan || this.#interfaces.has(event.iface);
      case 'address':
        return event.iface === null || this.#interfaces.has(event.iface);
      case 'mac':
        return false;
      case 'rule':
        // A foreign rule may come before ours. Rules change seldom.
        return true;
      case 'neighbour':
        // An interface without a known name may be one of ours that was just made.
        return this.#devices.size > 0 && (event.iface === null || this.#devices.has(event.iface));
      case 'route':
        if (event.protocol === ROUTE_PROTOCOL) return true;
        if (event.table !== MAIN_TABLE && event.table !== TABLE_LOCAL) return false;
        return this.networks.some((network) => cidrsOverlap(network, event.dst));
    }
  }
}

/**
 * The networks that lie in no other: usually the container network alone. For thousands of networks beside each other
 * this stays quick, because each is looked up only once for each shorter prefix length.
 */
function outermost(networks: readonly Cidr[]): readonly Cidr[] {
  const byLength = new Map<number, Cidr[]>();
  for (const network of networks) {
    const length = cidrLength(network);
    const alike = byLength.get(length);
    if (alike === undefined) byLength.set(length, [network]);
    else alike.push(network);
  }
  const found = new Set<Cidr>();
  const wider: number[] = [];
  for (const length of [...byLength.keys()].sort((a, b) => a - b)) {
    for (const network of byLength.get(length) ?? [])
      if (!wider.some((bits) => found.has(cidrOf(cidrBase(network), bits)))) found.add(network);
    wider.push(length);
  }
  return [...found];
}
