/**
 * Schedules connection attempts to one peer: one at a time, with a random backoff that grows up to DIAL_BACKOFF_MS_MAX,
 * so that a restarted host is not called by all peers at the same moment. For a peer of low priority, the backoff
 * grows to LONG_BACKOFF_MS_MAX, so that dead hosts cost little. For a peer that is only ever seen to dial in, the
 * backoff keeps growing, also across its sessions, up to INBOUND_PEER_BACKOFF_MS_MAX.
 */
import { randomInt } from 'node:crypto';
import {
  DIAL_BACKOFF_MS_MAX,
  DIAL_BACKOFF_MS_MIN,
  INBOUND_PEER_BACKOFF_MS_MAX,
  LONG_BACKOFF_MS_MAX,
} from '../limits.ts';
import type { TokenBucket } from '../token-bucket.ts';

export interface RedialerOptions {
  /** Whether a session is still needed when an attempt is due. The peer may have connected to us meanwhile. */
  readonly isNeeded: () => boolean;
  /**
   * Opens a session or rejects with a TransportError. `attempt` selects the address. It grows with the failures, so that each
   * address gets its turn, and one that has worked is tried first next time.
   */
  readonly dial: (attempt: number, signal: AbortSignal) => Promise<void>;
  /** Whether the peer dials this replica whenever it can. */
  readonly connectsByItself?: () => boolean;
  /** Whether the peer has low priority, because it is one of many peers that dial this replica anyway. */
  readonly hasLowPriority?: () => boolean;
  readonly backoffFactor?: (() => number) | undefined;
  /** Whether the last attempt has shown that the peer runs, but is too busy for a handshake. */
  readonly isPeerOverloaded?: () => boolean;
  /** Whether an attempt that is due must be postponed, because this replica is busy with other handshakes. */
  readonly isCongested?: () => boolean;
  readonly onFailure: (error: unknown) => void;
  /** The rate limit that the attempts to all peers share. */
  readonly rate: Pick<TokenBucket, 'take'>;
}

/**
 * The age at which an attempt counts as stuck. It has probably lost a packet, and waits for TCP to send it
 * again.
 */
const STUCK_MS = 300;

export class Redialer {
  readonly #options: RedialerOptions;
  /** Aborts the running attempt and, after `stop`, any later one. */
  #abort = new AbortController();
  #isStopped = false;
  #timer: NodeJS.Timeout | null = null;
  #attempt: Promise<void> | null = null;
  #attemptStartMs = 0;
  #attempts = 0;
  /** The number of the last attempt that opened a session, which selects the address that worked. */
  #lastGood = 0;
  /** Failures since the last stable session. */
  #failures = 0;
  /** Whether an attempt has ever opened a session. */
  #hasSucceeded = false;
  /** When the rate limit allows the next attempt. A repeated call of `soon` keeps this place in the queue. */
  #turnAtMs = 0;

  constructor(options: RedialerOptions) {
    this.#options = options;
  }

  /**
   * Dials after `delayMs` or after the backoff, whichever is longer. Does nothing if an attempt is scheduled or
   * running.
   */
  start(delayMs: number): void {
    if (this.#timer !== null || this.#attempt !== null || this.#isStopped) return;
    this.#ifNeededAfter(Math.max(delayMs, this.#backoffMs()), () => this.soon());
  }

  /** Dials without backoff, as soon as the rate limit for all peers allows. */
  soon(): void {
    const dial = (): void => {
      if (this.#options.isCongested?.()) this.#ifNeededAfter(DIAL_BACKOFF_MS_MIN, () => this.soon());
      else this.now().catch(() => undefined); // onFailure reports the error
    };
    if (this.#attempt !== null) return;
    const nowMs = performance.now();
    if (nowMs >= this.#turnAtMs) this.#turnAtMs = nowMs + this.#options.rate.take(nowMs);
    if (this.#turnAtMs === nowMs) dial();
    else this.#ifNeededAfter(this.#turnAtMs - nowMs, dial);
  }

  /** Like `soon`, but first gives up an attempt that seems stuck. */
  restart(): void {
    if (this.#isStopped) return;
    if (this.#attempt === null) {
      this.soon();
    } else if (performance.now() - this.#attemptStartMs >= STUCK_MS) {
      this.#attempt.catch(() => this.restart());
      this.#abort.abort();
      this.#abort = new AbortController();
    }
  }

  /**
   * Dials at once, without backoff or rate limit, because a caller waits for the session. If an attempt is already
   * running, returns that attempt's promise.
   */
  now(): Promise<void> {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    this.#attempt ??= this.#dial();
    return this.#attempt;
  }

  /** Records the end of a session. A short-lived session counts as a failure, which increases the backoff. */
  lost(livedMs: number): void {
    if (livedMs <= DIAL_BACKOFF_MS_MAX) this.#failures += 1;
    else if (!this.#isInboundOnly()) this.#failures = 0;
  }

  stop(): void {
    this.#isStopped = true;
    this.#abort.abort();
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
  }

  #ifNeededAfter(ms: number, step: () => void): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      this.#timer = null;
      if (this.#options.isNeeded()) step();
    }, ms);
  }

  async #dial(): Promise<void> {
    const { signal } = this.#abort;
    this.#attemptStartMs = performance.now();
    // With a backoff factor above 1, every second attempt goes to the address that last worked. Most peers return
    // at the same address, and trying all addresses in turn would take minutes.
    const repeatsLastGood = this.#factor > 1 && this.#failures % 2 === 1;
    const attempt = repeatsLastGood ? this.#lastGood : this.#attempts;
    try {
      await this.#options.dial(attempt, signal);
      this.#attempts = attempt;
      this.#lastGood = attempt;
      this.#hasSucceeded = true;
      this.#attempt = null;
    } catch (error) {
      this.#attempt = null;
      if (!repeatsLastGood) this.#attempts += 1;
      this.#failures += 1;
      if (!signal.aborted) this.#options.onFailure(error);
      this.start(0);
      throw error;
    }
  }

  get #factor(): number {
    return Math.max(1, this.#options.backoffFactor?.() ?? 1);
  }

  #backoffMs(): number {
    if (this.#failures === 0) return 0;
    const factor = this.#factor;
    const grownMs = factor * DIAL_BACKOFF_MS_MIN * 2 ** Math.min(this.#failures, 16);
    const halfMs = Math.ceil(Math.min(this.#backoffMsMax(factor), grownMs) / 2);
    return randomInt(halfMs, 2 * halfMs);
  }

  #backoffMsMax(factor: number): number {
    if (this.#isInboundOnly()) return INBOUND_PEER_BACKOFF_MS_MAX;
    if (this.#options.hasLowPriority?.()) return LONG_BACKOFF_MS_MAX;
    // Back off longer from an overloaded peer, because its accept queue drains only if all callers slow down. A
    // peer that is down has no queue to drain.
    const scale = this.#options.isPeerOverloaded?.() ? factor ** 2 : factor;
    return Math.min(DIAL_BACKOFF_MS_MAX * scale, LONG_BACKOFF_MS_MAX);
  }

  #isInboundOnly(): boolean {
    return !this.#hasSucceeded && this.#options.connectsByItself?.() === true;
  }
}
