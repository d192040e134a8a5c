/**
 * Tracks the replicas to which the kernel may send connections for each service address: by the table that is in force,
 * by one that is being written, or by a conntrack entry of an earlier one. This host confirms the release of an address
 * only once the kernel no longer leads there.
 */
import { type Ip, ipFromBytes } from '../../lib/net/ip.ts';
import type { System } from '../../linux/system.ts';
import type { Service } from '../catalog/catalog.ts';
import { REPLICAS_SET, SERVICES_TABLE } from './balancing-table.ts';
import type { Destinations } from './destinations.ts';

/** The replicas in the table that the last agent has left. Needs no nft, which may be what fails. */
export function inheritedTargets(system: Pick<System, 'readExpiringElements'>): readonly Ip[] {
  const elements = system.readExpiringElements({ family: 'ip', table: SERVICES_TABLE, set: REPLICAS_SET });
  return elements?.map(({ key }) => ipFromBytes(key)) ?? [];
}

export class TableTargets {
  /** For each service address and replica, the number of the last table that had it. Null stands for any service. */
  readonly #targets = new Map<Ip | null, Map<Ip, number>>();
  readonly #onChange: () => void;
  #tables = 0;
  #outdated: { readonly services: readonly Service[]; readonly addresses: readonly Ip[] } | null = null;

  /** `inherited` are the replicas in the last agent's table. `onChange` is called when `outdated` may have shrunk. */
  constructor(inherited: readonly Ip[], onChange: () => void) {
    this.#targets.set(null, new Map(inherited.map((address) => [address, 0])));
    this.#onChange = onChange;
  }

  /** Adds the targets of a table that is about to be written. Returns the table's number. */
  add(table: readonly Destinations[]): number {
    this.#tables += 1;
    this.#outdated = null;
    for (const { address, active, reachable } of table) {
      const replicas = this.#targets.getOrInsertComputed(address, () => new Map());
      for (const replica of [...active, ...reachable]) replicas.set(replica, this.#tables);
    }
    return this.#tables;
  }

  /** Notes that nothing is left in the kernel of the tables before the one with this number. */
  forgetBefore(table: number): void {
    for (const [address, replicas] of this.#targets) {
      for (const [replica, last] of replicas)
        if (last < table && replicas.delete(replica)) this.#outdated = null;
      if (replicas.size === 0) this.#targets.delete(address);
    }
    this.#onChange();
  }

  get all(): readonly Ip[] {
    return [...this.#targets.values()].flatMap((replicas) => [...replicas.keys()]);
  }

  /** The targets that are not known to be replicas of their service. The same array until an input changes. */
  outdated(services: readonly Service[]): readonly Ip[] {
    if (this.#outdated?.services === services) return this.#outdated.addresses;
    const byAddress = new Map<Ip | null, Service>(services.map((service) => [service.address, service]));
    const outdated = new Set<Ip>();
    for (const [address, targets] of this.#targets) {
      const replicas = new Set(
        byAddress.get(address)?.replicas.flatMap(({ container }) => container.addresses),
      );
      for (const target of targets.keys()) if (!replicas.has(target)) outdated.add(target);
    }
    this.#outdated = { services, addresses: [...outdated] };
    return this.#outdated.addresses;
  }
}
