/**
 * A queue of incoming connections (callers) that wait for their TLS handshake. A caller opts in by sending
 * WAITING_SERVER_NAME as the SNI of its ClientHello, which arrives before any costly step. Other callers, such as
 * voters and joining hosts, bypass the queue.
 *
 * Handshakes wait in the same TurnQueue as the work of the open sessions, so a replica accepts new peers only as
 * fast as it can serve them.
 */
import type { TurnQueue } from './turn-queue.ts';

/** The TLS server name of a caller that waits its turn. Versions without this queue ignore it. */
export const WAITING_SERVER_NAME = 'queue.invalid';

/** How many handshakes are added to the TurnQueue at a time. */
export const HANDSHAKES_PER_BATCH = 16;
/** How many connections may be accepted between two batches, so that a flood cannot stop the queue. */
export const ACCEPTS_PER_BATCH = 256;

export class HandshakeQueue {
  readonly #turns: TurnQueue;
  /** For each caller, the function that begins its handshake; oldest first. */
  readonly #waiting = new Set<() => void>();
  #isPlanned = false;
  #accepted = 0;
  #acceptedAtLastStep = 0;

  constructor(turns: TurnQueue) {
    this.#turns = turns;
  }

  get isEmpty(): boolean {
    return this.#waiting.size === 0;
  }

  /** Calls `begin` at the caller's turn. Returns a function that removes the caller. */
  add(begin: () => void): () => void {
    this.#waiting.add(begin);
    this.#planStep();
    return () => this.#waiting.delete(begin);
  }

  /** Counts an accepted connection. Must be called for each one. */
  countAccepted(): void {
    this.#accepted += 1;
  }

  #planStep(): void {
    if (this.#isPlanned || this.isEmpty) return;
    this.#isPlanned = true;
    setImmediate(() => this.#turns.run(() => this.#step()));
  }

  /**
   * Begins the next batch of handshakes, unless connections are still being accepted. Node accepts one connection
   * per turn of the event loop, and accepting comes first because a voter may be waiting in the listen backlog.
   */
  #step(): void {
    this.#isPlanned = false;
    const isAccepting = this.#accepted > this.#acceptedAtLastStep;
    if (!isAccepting || this.#accepted >= ACCEPTS_PER_BATCH) this.#beginBatch();
    this.#acceptedAtLastStep = this.#accepted;
    this.#planStep();
  }

  #beginBatch(): void {
    this.#accepted = 0;
    const count = Math.min(this.#waiting.size, HANDSHAKES_PER_BATCH);
    for (let planned = 0; planned < count; planned += 1) this.#turns.run(() => this.#beginOldest());
  }

  #beginOldest(): void {
    const [begin] = this.#waiting;
    if (begin === undefined) return;
    this.#waiting.delete(begin);
    begin();
  }
}
