/**
 * Estimates the time from an append request to its acknowledgement, which includes the peer's disk write.
 * Keeps a smoothed mean and deviation as in RFC 6298. Times one message at a time, and never a retransmitted
 * message, because the acknowledgement could belong to either copy (Karn's algorithm).
 */
import { type LogIndex, toLogIndex } from './types.ts';

export class RoundTrip {
  readonly #initialMs: number;
  readonly #minMs: number;
  #mean: number | null = null;
  #deviation = 0;
  #timed: { readonly index: LogIndex; readonly at: number } | null = null;
  #highestSent: LogIndex = toLogIndex(0);

  constructor(initialMs: number, minMs: number) {
    this.#initialMs = initialMs;
    this.#minMs = minMs;
  }

  /** The smoothed round trip in milliseconds; 0 before the first measurement. */
  get rtt(): number {
    return this.#mean ?? 0;
  }

  /** How long to wait for an acknowledgement before sending again. */
  get timeout(): number {
    if (this.#mean === null) return this.#initialMs;
    return Math.max(this.#minMs, this.#mean + 4 * this.#deviation);
  }

  sent(index: LogIndex, now: number): void {
    if (index <= this.#highestSent) return;
    this.#highestSent = index;
    this.#timed ??= { index, at: now };
  }

  acknowledged(match: LogIndex, now: number): void {
    if (this.#timed === null || match < this.#timed.index) return;

    const sample = now - this.#timed.at;
    this.#timed = null;
    if (this.#mean === null) {
      this.#mean = sample;
      this.#deviation = sample / 2;
      return;
    }
    this.#deviation += (Math.abs(sample - this.#mean) - this.#deviation) / 4;
    this.#mean += (sample - this.#mean) / 8;
  }

  /** Drops the running measurement because its message is about to be sent again. */
  lost(): void {
    this.#timed = null;
  }
}
