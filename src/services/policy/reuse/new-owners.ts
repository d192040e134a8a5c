/**
 * Tracks the new owners of local addresses until the kernel has bound those addresses to their ports. Such an address is
 * not announced yet: if it changed hands again before the next write, nothing would keep requests from the next owner.
 * Reads no clock, and does no I/O.
 */
import type { Ip } from '../../../lib/net/ip.ts';
import type { LocalContainer } from '../../catalog/local/local-container.ts';

type Containers = ReadonlyMap<Ip, Pick<LocalContainer, 'id'>>;

/** One container's use of an address, from when the agent has seen it there until it has left. */
export interface Tenancy {
  readonly id: string;
  readonly sinceMs: number;
  /** Set once the address is bound, or cannot be. */
  isSettled: boolean;
}

export class NewOwners {
  /** Null while the agent starts. Nothing waits then, because the first write waits for the other hosts' lists. */
  #tenancies: ReadonlyMap<Ip, Tenancy> | null = null;

  /** The tenancies whose addresses still have to be bound. */
  get waiting(): ReadonlyMap<Ip, Tenancy> {
    return new Map(this.#tenancies?.entries().filter(([, { isSettled }]) => !isSettled));
  }

  /** The addresses that are not bound to these containers. Works before `follow` has had them. */
  unbound(containers: Containers): ReadonlySet<Ip> {
    const isUnbound = ([address, { id }]: readonly [Ip, { readonly id: string }]): boolean => {
      const tenancy = this.#tenancies?.get(address);
      return tenancy?.id !== id || !tenancy.isSettled;
    };
    return new Set(
      this.#tenancies === null ? [] : [...containers].filter(isUnbound).map(([address]) => address),
    );
  }

  /** Takes the present owners. Those of the first call have been announced already. */
  follow(containers: Containers, nowMs: number): void {
    const before = this.#tenancies;
    this.#tenancies = new Map(
      containers.entries().map(([address, { id }]) => {
        const known = before?.get(address);
        return [address, known?.id === id ? known : { id, sinceMs: nowMs, isSettled: before === null }];
      }),
    );
  }
}
