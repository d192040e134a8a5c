/**
 * Finds the MTU of one path with probes that must not be fragmented. Pure; time comes in as a parameter.
 *
 * If a probe as long as the link MTU is answered, that is the path MTU. If it is lost while short ones are answered,
 * something between the hosts drops long packets silently, and a binary search finds the length that passes. The MTU
 * may shrink at any time, so the caller probes the length in use again and again. The result changes only when a search
 * has ended, because the kernel of a container remembers a smaller MTU for ten minutes.
 */
import { IPV6_MTU_MIN, MTU_MIN } from '../../config/limits.ts';
import { lossesBeyondChance } from './evidence.ts';

/** The interval at which the link MTU is probed again after a search has found a smaller path MTU. */
const RETRY_LONGER_MS = 60_000;
const LOSS_MIN = 0.01;
const LOSSES_MAX = 9;
/**
 * How much the threshold of `lossesThatDecide` is lowered during an MTU search, so that the search ends soon. A
 * wrong result is corrected within a minute.
 */
const FEWER_LOSSES_IN_SEARCH = 2;
/** The smallest MTU that every path is assumed to have. For IPv6 the protocol guarantees it. */
const ASSUMED_MTU = { 4: MTU_MIN, 6: IPV6_MTU_MIN } as const;

/** The longest packet known to pass, and the shortest known to be lost. */
interface Search {
  readonly passes: number;
  readonly fails: number;
}

const NEVER = Number.NEGATIVE_INFINITY;

export class PathMtu {
  readonly #family: 4 | 6;
  #linkMtu: number;
  #verified: number | null = null;
  /** The path MTU that a search found; null if packets as long as the link MTU pass, or no search has run yet. */
  #limit: number | null = null;
  #search: Search | null = null;
  /** The length whose probes are being lost, and how many in a row. */
  #losses: { readonly length: number; readonly count: number } | null = null;
  #confirmedMs = NEVER;
  #triedLongerMs = NEVER;

  /** `inherited` is the MTU of the route that an earlier process left. It holds until a probe shows otherwise. */
  constructor(family: 4 | 6, linkMtu: number, inherited: number | null = null) {
    this.#family = family;
    this.#linkMtu = linkMtu;
    if (inherited !== null && this.#min <= inherited && inherited < linkMtu) this.#limit = inherited;
  }

  /** The length that passes without a probe. */
  get #min(): number {
    return Math.min(ASSUMED_MTU[this.#family], this.#linkMtu);
  }

  /** The longest packet to send on this path, as far as is known. */
  get mtu(): number {
    return this.#limit ?? this.#linkMtu;
  }

  /** The longest packet that was answered; null until a search or a probe of full length has ended. */
  get verified(): number | null {
    return this.#verified;
  }

  /** Sets the link MTU, the longest packet that the links of both hosts allow. A change discards all results. */
  setLinkMtu(linkMtu: number): void {
    if (linkMtu === this.#linkMtu) return;
    this.#linkMtu = linkMtu;
    this.#verified = null;
    this.#limit = null;
    this.#search = null;
    this.#losses = null;
    this.#confirmedMs = NEVER;
  }

  /** True while the path MTU is uncertain, so the next MTU probe should follow soon. */
  get isSearching(): boolean {
    return this.#search !== null || this.#losses !== null || this.#confirmedMs === NEVER;
  }

  /** When a probe last confirmed the current path MTU. */
  get confirmedMs(): number {
    return this.#confirmedMs;
  }

  /** The length of the next probe. A search first tries the earlier result and one byte more: often nothing has changed. */
  next(nowMs: number): number {
    if (this.#losses !== null) return this.#losses.length;
    if (this.#search === null)
      return this.#limit !== null && nowMs - this.#triedLongerMs < RETRY_LONGER_MS
        ? this.#limit
        : this.#linkMtu;
    const { passes, fails } = this.#search;
    const limit = this.#limit ?? 0;
    for (const guess of [limit, limit + 1]) if (passes < guess && guess < fails) return guess;
    return Math.floor((passes + fails) / 2);
  }

  answered(length: number, nowMs: number): void {
    if (length > this.#linkMtu) return;
    if (length === this.#linkMtu) {
      this.#end(null, length, nowMs);
      return;
    }
    if (this.#search === null && length === this.#limit) {
      this.#confirmedMs = nowMs;
      this.#losses = null;
    }
    if (this.#search === null || length <= this.#search.passes || length >= this.#search.fails) return;
    this.#narrow({ ...this.#search, passes: length }, nowMs);
  }

  /** Records that a probe of this length was lost while short ones were answered. `pathLoss` is the usual loss rate. */
  lost(length: number, pathLoss: number, nowMs: number): void {
    if (length !== this.next(nowMs)) return;
    const count = (this.#losses?.count ?? 0) + 1;
    this.#losses = { length, count };
    if (count < lossesThatDecide(pathLoss) - (this.#search === null ? 0 : FEWER_LOSSES_IN_SEARCH)) return;
    this.#narrow({ passes: this.#search?.passes ?? this.#min, fails: length }, nowMs);
  }

  #narrow(search: Search, nowMs: number): void {
    this.#losses = null;
    this.#search = search;
    if (search.fails - search.passes <= 1) this.#end(search.passes, search.passes, nowMs);
  }

  #end(limit: number | null, verified: number, nowMs: number): void {
    this.#limit = limit;
    this.#verified = verified;
    this.#search = null;
    this.#losses = null;
    this.#confirmedMs = nowMs;
    this.#triedLongerMs = nowMs;
  }
}

/** How many probes of one length must be lost in a row before that length counts as too long for the path. */
function lossesThatDecide(pathLoss: number): number {
  return Math.min(LOSSES_MAX, lossesBeyondChance(Math.max(LOSS_MIN, pathLoss)));
}
