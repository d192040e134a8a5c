/**
 * Time for the core: a monotonic clock and one timer for the next deadline. After the event loop was blocked (a
 * suspended machine, a long garbage collection), timers fire before sockets are read. The deadline is therefore
 * reported one turn later, so that a leader's heartbeat waiting in the socket still prevents the election.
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

  /** `onDeadline` may be called before the latest deadline. The receiver checks what is due and calls `set` again. */
  constructor(onDeadline: () => void) {
    this.#onDeadline = onDeadline;
  }

  /**
   * Sets the next deadline. Keeps a timer that fires earlier. Deadlines move with each message and are rarely reached,
   * so replacing the timer each time would be wasted.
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
