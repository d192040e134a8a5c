/**
 * Works out how far this host has applied the feed of one peer, which its requests then tell that peer. That is this
 * host's confirmation of the addresses that the lists in the feed have released. No I/O.
 */
import { isDeepStrictEqual } from 'node:util';
import { CONTAINER_NAMES_MAX } from '../../config/limits.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Applied, ListVersion, SentOffer } from '../rpc/list-protocol.ts';
import type { NodeId } from '../state/members/node-id.ts';

/** The addresses of each host to which this host's kernel may still send connections for a former owner. */
export type OutdatedAddresses = ReadonlyMap<NodeId, readonly Ip[]>;

/** Whether this host uses this version of a host's list, or a later one. */
export type UsesVersion = (host: NodeId, version: ListVersion) => boolean;

export class AppliedRevision {
  /** The last version that the peer has offered for each host. */
  readonly #offered = new Map<NodeId, ListVersion>();
  /** Those that are not known to be in use. */
  readonly #pending = new Map<NodeId, ListVersion>();
  /** The revision of the last page that reached the end of the feed. */
  #revision: number | null = null;
  /** Whether the pages since the last `update` may have released an address. */
  #hasNews = false;
  #applied: Applied | undefined;
  #told: Applied | undefined;
  #isDue = false;

  /** Whether the peer should be told without waiting for its next page. */
  get isDue(): boolean {
    return this.#isDue;
  }

  get hasExceptions(): boolean {
    return this.#applied?.except !== undefined;
  }

  /** Takes in the offers of a page. `revision` is null if the page has left out some changes of the feed. */
  notePage(offers: ReadonlyMap<NodeId, SentOffer | ListVersion | null>, revision: number | null): void {
    for (const [host, offer] of offers) {
      if (offer === null) {
        this.#offered.delete(host);
        this.#pending.delete(host);
        continue;
      }
      this.#hasNews ||= !onlySettles(this.#offered.get(host), offer);
      const version = { run: offer.run, sequence: offer.sequence };
      this.#offered.set(host, version);
      this.#pending.set(host, version);
    }
    this.#revision = revision;
  }

  /** To be called when DNS follows all lists that have arrived. */
  update(uses: UsesVersion, outdated: OutdatedAddresses): void {
    const before = this.#applied;
    const revision = this.#revision;
    if (revision === null) return;
    if (revision === before?.revision && !this.hasExceptions && this.#pending.size === 0) return;

    for (const [host, version] of this.#pending) if (uses(host, version)) this.#pending.delete(host);
    const exceptions = new Map<NodeId, readonly Ip[] | null>();
    for (const [host, addresses] of outdated)
      if (this.#offered.has(host))
        exceptions.set(host, addresses.length > CONTAINER_NAMES_MAX ? null : addresses);
    for (const host of this.#pending.keys()) exceptions.set(host, null);
    const except = [...exceptions].map(([nodeId, addresses]) => ({ nodeId, addresses }));
    const applied = { revision, ...(except.length > 0 && { except }) };

    const hasEnded = before?.except?.some(({ nodeId, addresses }) => {
      const now = exceptions.get(nodeId);
      return now !== null && (addresses === null || !new Set(addresses).isSubsetOf(new Set(now)));
    });
    this.#isDue ||= this.#hasNews || hasEnded === true;
    this.#hasNews = false;
    if (!isDeepStrictEqual(applied, before)) this.#applied = applied;
  }

  /** What the next request has to say; undefined if the peer knows it already. */
  tell(): Applied | undefined {
    const isKnown = this.#applied === this.#told;
    this.#told = this.#applied;
    this.#isDue = false;
    return isKnown ? undefined : this.#applied;
  }

  /** Notes that the last request may not have arrived. */
  forgetTold(): void {
    this.#told = undefined;
  }
}

/** Whether an offer only adds a log index to the one before it. A reference always has one. */
function onlySettles(before: ListVersion | undefined, offer: SentOffer | ListVersion): boolean {
  const isSettled = !('settledAt' in offer) || offer.settledAt !== null;
  return isSettled && before?.run === offer.run && offer.sequence - before.sequence <= 1;
}
