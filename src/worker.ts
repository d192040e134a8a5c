/**
 * A task in the background, done again and again: when it is woken, when its interval is over, and after a failure.
 * Background tasks use it in place of loops of their own, so that these rules, which are easy to get wrong, exist once:
 *
 * - Two runs never overlap.
 * - No wake is lost: any number of wakes during a run cause one more run after it.
 * - After a failure the task rests before it is tried again, however often it is woken. A failure that repeats itself is
 *   reported once.
 * - After `close` nothing runs any more.
 *
 * No I/O of its own; time is that of timers and `performance.now`, which tests replace.
 */
export interface WorkerOptions {
  /** Does the task once. Rejects when it failed; must end soon after the signal is aborted. */
  readonly run: (signal: AbortSignal) => Promise<void>;
  /** Pause between a run that went well and the next one. Without it the task runs only when woken. */
  readonly intervalMs?: number;
  /** Pause after a failed run; one second by default. */
  readonly retryMs?: number;
  /** Called for each failure that differs from the one before. An error that it throws ends the process. */
  readonly onError: (error: unknown) => void;
}

const RETRY_MS = 1_000;

export class Worker implements AsyncDisposable {
  readonly #options: WorkerOptions;
  readonly #closing = new AbortController();
  #timer: NodeJS.Timeout | null = null;
  /** When the next run starts, in `performance.now` time; infinite while none is planned. */
  #dueAtMs = Number.POSITIVE_INFINITY;
  #running: Promise<void> | null = null;
  #error: unknown = null;
  /** True if the last run failed and its retry has not begun. */
  #isResting = false;
  /** Callers of `finish` whose run has not begun. */
  #waiting: (() => void)[] = [];

  /** The first run comes after one interval, or when the task is woken. */
  constructor(options: WorkerOptions) {
    this.#options = options;
    if (options.intervalMs !== undefined) this.wake(options.intervalMs);
  }

  /** Why the last run failed; null after one that went well. */
  get error(): unknown {
    return this.#error;
  }

  /** Schedules a run within `delayMs`, unless an earlier one is scheduled already. */
  wake(delayMs = 0): void {
    if (!this.#isResting) this.#plan(delayMs);
  }

  /**
   * Resolves after a whole run that began after this call, whether it went well or not. That run begins at once, or when
   * the one that is under way has ended, also after a failure.
   */
  async finish(): Promise<void> {
    if (this.#closing.signal.aborted) return;
    const finished = new Promise<void>((resolve) => this.#waiting.push(resolve));
    this.#arm();
    await finished;
  }

  /** Aborts the run that is under way and waits for its end. Idempotent. */
  async close(): Promise<void> {
    this.#closing.abort();
    if (this.#timer !== null) clearTimeout(this.#timer);
    await this.#running;
    for (const resolve of this.#waiting.splice(0)) resolve();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #plan(delayMs: number): void {
    const dueAtMs = performance.now() + delayMs;
    if (dueAtMs >= this.#dueAtMs) return;
    this.#dueAtMs = dueAtMs;
    this.#arm();
  }

  /** Sets the timer for the next run, or starts the run now if `finish` waits. Does nothing during a run, whose end calls it. */
  #arm(): void {
    if (this.#running !== null || this.#closing.signal.aborted) return;
    if (this.#timer !== null) clearTimeout(this.#timer);
    if (this.#waiting.length > 0) this.#start();
    else if (this.#dueAtMs < Number.POSITIVE_INFINITY)
      this.#timer = setTimeout(() => this.#start(), Math.max(0, this.#dueAtMs - performance.now()));
  }

  #start(): void {
    this.#dueAtMs = Number.POSITIVE_INFINITY;
    this.#isResting = false;
    const served = this.#waiting.splice(0);
    this.#running = this.#run().finally(() => {
      this.#running = null;
      for (const resolve of served) resolve();
      this.#arm();
    });
  }

  async #run(): Promise<void> {
    const { run, intervalMs, retryMs = RETRY_MS, onError } = this.#options;
    const before = this.#error;
    try {
      await run(this.#closing.signal);
      this.#error = null;
      if (intervalMs !== undefined) this.#plan(intervalMs);
    } catch (error) {
      if (this.#closing.signal.aborted) return;
      this.#error = error;
      this.#isResting = this.#waiting.length === 0;
      if (this.#isResting) this.#dueAtMs = performance.now() + retryMs;
      if (String(error) !== String(before)) onError(error);
    }
  }
}
