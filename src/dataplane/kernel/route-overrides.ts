/**
 * Finds the destinations for which the kernel uses a foreign route instead of tsflannel's. It relies on one route lookup for
 * each destination, so that the foreign routes need not all be read. Each destination is looked up once at first, and
 * again when an event may have affected it; each resync also rechecks a few, round-robin. Pure: this class holds the
 * queue and the results, and the caller does the lookups.
 */
import { type Cidr, cidrBase, cidrCovers, cidrLength, cidrOf, cidrSize } from '../../lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../lib/net/ip.ts';
import type { Route } from '../../linux/desired-state.ts';
import type { ActualRoute } from '../../linux/kernel.ts';
import { isOurRoute, leadsToPeer, MAIN_TABLE } from '../../linux/ownership.ts';

/** The offset of the first service address in its pool. */
const FIRST_SERVICE = 2;

export class RouteOverrides {
  readonly #pending = new Set<Cidr>();
  readonly #found = new Map<Cidr, ActualRoute | null>();
  #wanted: readonly Cidr[] = [];
  #isWanted: ReadonlySet<Cidr> = new Set();
  /** The destinations that lead to `lo`: service and DNS addresses. */
  #virtual: ReadonlySet<Cidr> = new Set();
  #lengths: readonly number[] = [];
  /** The index in `#wanted` at which the next round-robin recheck (`suspectSome`) starts. */
  #next = 0;

  /**
   * The foreign routes that override ours, by the destination of our route. The value is null if the foreign route
   * drops packets (such as a blackhole route), because a lookup does not return such a route.
   */
  get found(): ReadonlyMap<Cidr, ActualRoute | null> {
    return this.#found;
  }

  setDesired(routes: readonly Route[]): void {
    const before = this.#isWanted;
    this.#wanted = routes.filter(leadsToPeer).map(({ dst }) => dst);
    this.#isWanted = new Set(this.#wanted);
    this.#virtual = new Set(routes.filter(({ iface }) => iface === 'lo').map(({ dst }) => dst));
    this.#lengths = [...new Set(this.#wanted.map(cidrLength))];
    for (const dst of this.#wanted) if (!before.has(dst)) this.#pending.add(dst);
    for (const known of [this.#found, this.#pending])
      for (const dst of known.keys()) if (!this.#isWanted.has(dst)) known.delete(dst);
  }

  /**
   * Queues a lookup for our destinations that contain `dst`, after a foreign route to `dst` was added or removed.
   * Narrower destinations are not affected, because a wider foreign route is never used instead of tsflannel's.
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

  /** Queues the next `count` destinations for a route lookup, round-robin. */
  suspectSome(count: number): void {
    for (const dst of this.#wanted.slice(this.#next, this.#next + count)) this.#pending.add(dst);
    this.#next = this.#next + count < this.#wanted.length ? this.#next + count : 0;
  }

  /** Removes up to `count` destinations from the queue of pending route lookups, and returns them. */
  take(count: number): readonly Cidr[] {
    const taken: Cidr[] = [];
    for (const dst of this.#pending) {
      if (taken.length === count) break;
      taken.push(dst);
    }
    for (const dst of taken) this.#pending.delete(dst);
    return taken;
  }

  /**
   * The address to look up for a destination: its base address or, in a pool of service addresses, the first service
   * address. A pool's base address is also that of its bridge's range, for which Linux before 5.14 has a broadcast
   * route.
   */
  addressIn(dst: Cidr): Ip {
    const isPool = this.#virtual.has(dst) && cidrSize(dst) > FIRST_SERVICE;
    return isPool ? ipAdd(cidrBase(dst), FIRST_SERVICE) : cidrBase(dst);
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
