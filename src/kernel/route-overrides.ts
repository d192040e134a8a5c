/**
 * Finds the destinations for which the kernel uses a foreign route in place of ours, without reading all foreign
 * routes: the kernel is asked which route packets to a destination take. Every destination is asked about once, then
 * those that an event may have affected, and a few in turn at each resync. Pure: holds what to ask and what was found; the
 * caller asks.
 */
import { type Cidr, cidrBase, cidrCovers, cidrLength, cidrOf } from '../net/cidr.ts';
import type { Route } from './desired-state.ts';
import type { ActualRoute } from './kernel.ts';
import { isOurRoute, leadsToPeer, MAIN_TABLE } from './ownership.ts';

export class RouteOverrides {
  readonly #pending = new Set<Cidr>();
  readonly #found = new Map<Cidr, ActualRoute | null>();
  #wanted: readonly Cidr[] = [];
  #isWanted: ReadonlySet<Cidr> = new Set();
  #lengths: readonly number[] = [];
  /** The place in `#wanted` from which `suspectSome` goes on. */
  #next = 0;

  /**
   * The foreign routes by destination of ours. Null if packets are dropped on purpose, by a route that the kernel does
   * not name.
   */
  get found(): ReadonlyMap<Cidr, ActualRoute | null> {
    return this.#found;
  }

  setDesired(routes: readonly Route[]): void {
    const before = this.#isWanted;
    this.#wanted = routes.filter(leadsToPeer).map(({ dst }) => dst);
    this.#isWanted = new Set(this.#wanted);
    this.#lengths = [...new Set(this.#wanted.map(cidrLength))];
    for (const dst of this.#wanted) if (!before.has(dst)) this.#pending.add(dst);
    for (const known of [this.#found, this.#pending])
      for (const dst of known.keys()) if (!this.#isWanted.has(dst)) known.delete(dst);
  }

  /**
   * A foreign route to `dst` was added or removed. It affects only destinations that are as wide as `dst` or wider: a
   * wider foreign route is never used in place of ours.
   */
  suspect(dst: Cidr): void {
    for (const length of this.#lengths) {
      if (length > cidrLength(dst)) continue;
      const ours = cidrOf(cidrBase(dst), length);
      if (this.#isWanted.has(ours)) this.#pending.add(ours);
    }
  }

  suspectAll(): void {
    for (const dst of this.#wanted) this.#pending.add(dst);
  }

  /** Puts the next `count` destinations in turn on the list of those to ask about. */
  suspectSome(count: number): void {
    for (const dst of this.#wanted.slice(this.#next, this.#next + count)) this.#pending.add(dst);
    this.#next = this.#next + count < this.#wanted.length ? this.#next + count : 0;
  }

  /** Removes up to `count` destinations from the list of those to ask about, and returns them. */
  take(count: number): readonly Cidr[] {
    const taken: Cidr[] = [];
    for (const dst of this.#pending) {
      if (taken.length === count) break;
      taken.push(dst);
    }
    for (const dst of taken) this.#pending.delete(dst);
    return taken;
  }

  /** Records the route that the kernel uses for `dst`. `installed` says whether our own route is in the kernel. */
  record(dst: Cidr, used: ActualRoute | null, installed: boolean): void {
    if (!this.#isWanted.has(dst)) return;
    if (isOverride(dst, used, installed)) this.#found.set(dst, used);
    else this.#found.delete(dst);
  }
}

/** Whether `used` overrides our route. A wider route of the main table does not: it is used because ours is missing. */
function isOverride(dst: Cidr, used: ActualRoute | null, installed: boolean): boolean {
  if (used === null) return installed;
  if (isOurRoute(used)) return false;
  return used.table !== MAIN_TABLE || cidrCovers(dst, used.dst);
}
