/**
 * Time for the core: a monotonic clock and one timer for the next deadline. After the event loop was blocked (a
 * suspended machine, a long garbage collection), timers fire before sockets are read. The timer therefore reports its
 * deadline one event loop turn later, so that a heartbeat waiting in the socket can still prevent an election.
 */

export function monotonicMs(): number {
  return performance.now();
}

/** Longest delay for setTimeout, which is limited to 31 bits. A longer wait takes several timers. */
const TIMER_MS_MAX = 2 ** 30;

export class DeadlineTimer {
  readonly #onDeadline: () => void;
  #timer: NodeJS.Timeout | null = null;
  #firesAtMs = Number.POSITIVE_INFINITY;
  #isClosed = false;

  /**
   * Creates the timer. `onDeadline` may be called before the deadline that was set last, so it must check what is due
   * and call `set` again.
   */
  constructor(onDeadline: () => void) {
    this.#onDeadline = onDeadline;
  }

  /**
   * Sets the next deadline, but keeps a running timer that fires earlier. Deadlines move with each message and are
   * rarely reached, so replacing the timer each time would be wasted work.
   */
  set(deadlineMs: number): void {
    if (this.#isClosed || deadlineMs >= this.#firesAtMs) return;
    if (this.#timer !== null) clearTimeout(this.#timer);
    const nowMs = monotonicMs();
    const delayMs = Math.min(Math.max(Math.ceil(deadlineMs - nowMs), 0), TIMER_MS_MAX);
    this.#firesAtMs = nowMs + delayMs;
    this.#timer = setTimeout(() => setImmediate(() => this.#fire()), delayMs);
  }

  close(): void {
    this.#isClosed = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
  }

  #fire(): void {
    this.#timer = null;
    this.#firesAtMs = Number.POSITIVE_INFINITY;
    if (!this.#isClosed) this.#onDeadline();
  }
}
