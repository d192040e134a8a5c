/**
 * Holds each peer's request for container lists until the feed (list-feed.ts) has a change for it. After a restart,
 * hundreds of learners need the lists of all hosts. They are served over many turns of the event loop, so that heartbeats
 * and writes to the disk go on.
 *
 * Voters, and readers in the middle of several pages, are never delayed: otherwise a host could see its own list
 * confirmed before it has received another host's earlier change (see confirmations.ts).
 */
import type { ReplicaId } from '../../../raft/index.ts';
import { Worker } from '../../lib/async/worker.ts';
import type { ListsPage, ListsRequest } from '../rpc/list-protocol.ts';
import type { RpcAnswer } from '../rpc/rpc.ts';
import type { ListFeed } from './list-feed.ts';

/** How many updates are sent before the event loop gets a turn. */
export const UPDATES_PER_TURN = 256;
/**
 * The least cost of a response, in updates: sending even the smallest one takes as long as this many updates.
 */
const UPDATES_PER_RESPONSE = 8;
const REFERENCES_PER_UPDATE = 32;
/**
 * The minimum interval between two rounds. A round sends all non-urgent changes as one batch. The interval is half the
 * time within which a list is promised to arrive.
 */
export const ROUND_MS = 1_000;

interface Reader {
  readonly request: ListsRequest;
  readonly isVoter: boolean;
  readonly respond: (response: RpcAnswer) => void;
}

/** The work of sending a page, in updates. */
function costOf({ updates, references = [] }: ListsPage): number {
  return Math.max(UPDATES_PER_RESPONSE, updates.length + references.length / REFERENCES_PER_UPDATE);
}

export class ListReaders {
  readonly #feed: ListFeed;
  /** The waiting request of each peer, the oldest first. */
  readonly #waiting = new Map<ReplicaId, Reader>();
  /** The peers whose last page has ended before the end of the feed. */
  readonly #betweenPages = new Set<ReplicaId>();
  readonly #nextTurn: Worker;
  #updatesLeft = UPDATES_PER_TURN;
  readonly #nextRound: Worker;
  #lastRoundMs = Number.NEGATIVE_INFINITY;
  /**
   * The revision up to which learners are served at once. A learner that has read that far waits for the next
   * round.
   */
  #dueRevision = 0;

  constructor(feed: ListFeed, onError: (error: unknown) => void) {
    this.#feed = feed;
    this.#nextTurn = new Worker({
      run: async () => {
        this.#updatesLeft = UPDATES_PER_TURN;
        this.serveAll();
      },
      onError,
    });
    this.#nextRound = new Worker({
      run: async () => {
        this.#lastRoundMs = performance.now();
        this.#dueRevision = feed.revision;
        this.serveAll();
      },
      onError,
    });
  }

  /** Resolves with the peer's next page. Replaces the peer's earlier request. */
  add(peer: ReplicaId, request: ListsRequest, isVoter: boolean): Promise<RpcAnswer> {
    return new Promise((respond) => {
      const reader = { request, isVoter, respond };
      this.#dismiss(peer);
      this.#waiting.set(peer, reader);
      this.#serve(peer, reader);
    });
  }

  /**
   * Schedules the delivery of a change of the feed; to be called for each change. A `gathered` change waits for the
   * next round. An `urgent` one is due at once, together with all earlier changes, so that it overtakes none.
   */
  noteChange(pace: 'urgent' | 'gathered'): void {
    if (pace === 'urgent') this.#dueRevision = this.#feed.revision;
    else this.#nextRound.wake(Math.max(0, this.#lastRoundMs + ROUND_MS - performance.now()));
  }

  /**
   * Responds to all waiting requests that are due. To be called after the changes in a turn of the event
   * loop.
   */
  serveAll(): void {
    for (const [peer, reader] of this.#waiting) this.#serve(peer, reader);
  }

  keepOnly(peers: ReadonlySet<ReplicaId>): void {
    for (const peer of this.#waiting.keys()) if (!peers.has(peer)) this.#dismiss(peer);
    for (const peer of this.#betweenPages) if (!peers.has(peer)) this.#betweenPages.delete(peer);
  }

  async close(): Promise<void> {
    await Promise.all([this.#nextTurn.close(), this.#nextRound.close()]);
  }

  #serve(peer: ReplicaId, { request, isVoter, respond }: Reader): void {
    const mayWait = !isVoter && !this.#betweenPages.has(peer);
    if (mayWait && (this.#updatesLeft <= 0 || this.#feed.hasRead(request, this.#dueRevision))) return;
    const page = this.#feed.page(request);
    if (page === null) {
      // Advances a standby request (one that asks for no references) to the current revision, so that all idle readers
      // have the same request, and the feed builds one page for them all.
      if (request.standby)
        this.#waiting.set(peer, { request: { ...request, since: this.#feed.revision }, isVoter, respond });
      return;
    }
    this.#waiting.delete(peer);
    if (request.all && page.revision < this.#feed.revision) this.#betweenPages.add(peer);
    else this.#betweenPages.delete(peer);
    respond({ kind: 'lists', ...page });
    this.#updatesLeft -= costOf(page);
    if (this.#updatesLeft <= 0) this.#nextTurn.wake();
  }

  #dismiss(peer: ReplicaId): void {
    this.#waiting.get(peer)?.respond({ kind: 'uncertain' });
    this.#waiting.delete(peer);
  }
}
