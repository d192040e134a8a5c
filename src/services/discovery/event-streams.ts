/**
 * The clients of /events on one discovery socket. Traefik inspects all containers after every event, so one
 * event stands for all containers that had the same action at once.
 */
import type { Writable } from 'node:stream';
import { isDeepStrictEqual } from 'node:util';
import type { NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { eventOf } from './documents.ts';
import { containerFacts, type Facts, type Filter } from './filters.ts';
import { type Change, changesBetween, type Listing } from './listing.ts';

const STREAMS_MAX = 32;
/** A client is disconnected if it lets this much of its events pile up. */
const BACKLOG_BYTES_MAX = 1 << 20;
const DEPARTURES_MAX = 256;

interface Subscriber {
  readonly stream: Writable;
  readonly filter: Filter;
}

export class EventStreams {
  readonly #subscribers = new Set<Subscriber>();
  #listing: Listing | null = null;
  /** The `die` events of the containers that have not returned, the latest first. */
  #departures: readonly Change[] = [];
  #changedAtMs = Date.now();

  get isFull(): boolean {
    return this.#subscribers.size >= STREAMS_MAX;
  }

  /** Sends the changes since the previous listing. */
  publish(listing: Listing): void {
    const before = this.#listing;
    this.#listing = listing;
    if (before === null) return;

    const changes = changesBetween(before, listing);
    if (changes.length > 0) this.#changedAtMs = Date.now();
    send(changes, listing.network, this.#subscribers);

    const departures = [...changes, ...this.#departures].filter(
      ({ container }) => !listing.byId.has(container.id),
    );
    // Forget the departures if the shared label prefixes have changed: departed containers may carry labels that are
    // no longer shared.
    const hasSamePrefixes = isDeepStrictEqual(before.network.shareLabels, listing.network.shareLabels);
    this.#departures = hasSamePrefixes ? departures.slice(0, DEPARTURES_MAX) : [];
  }

  /**
   * Adds a client. If anything has changed since `sinceMs`, the client first gets events for the departed containers
   * and for the running ones.
   */
  subscribe(subscriber: Subscriber, sinceMs: number | null): void {
    this.#subscribers.add(subscriber);
    subscriber.stream.on('close', () => this.#subscribers.delete(subscriber));

    const hasMissedChanges = sinceMs !== null && sinceMs <= this.#changedAtMs;
    if (!hasMissedChanges || this.#listing === null) return;
    const { network, byId } = this.#listing;
    const starts = [...byId.values()].map((container) => ({ action: 'start', container }));
    send([...this.#departures, ...starts], network, [subscriber]);
  }

  close(): void {
    for (const { stream } of this.#subscribers) stream.destroy();
  }
}

function send(changes: readonly Change[], network: NamedNetwork, subscribers: Iterable<Subscriber>): void {
  const knownFacts = new Map<Change, Facts>();
  function factsOf(change: Change): Facts {
    return knownFacts.getOrInsertComputed(change, () => eventFacts(change, network));
  }

  for (const batch of groupBy(changes, ({ action }) => action).values()) {
    for (const { stream, filter } of subscribers) {
      const first = batch.find((change) => filter(() => factsOf(change)));
      if (first !== undefined) writeEvent(stream, first);
    }
  }
}

/** The values that filters match an event against. `event=health_status` matches every health status. */
function eventFacts({ action, container }: Change, network: NamedNetwork): Facts {
  return { ...containerFacts(container, network), event: [action, action.replace(/:.*/, '')] };
}

function writeEvent(stream: Writable, { action, container }: Change): void {
  if (stream.writableLength > BACKLOG_BYTES_MAX) {
    stream.destroy();
    return;
  }
  const event = eventOf(action, container, Date.now());
  stream.write(`${JSON.stringify(event)}\n`);
}
