/**
 * A background task that runs repeatedly: when `wake` is called, when its interval is over, and after a failure.
 * Background tasks use a Worker instead of loops of their own, so that these error-prone rules are implemented only
 * once:
 *
 * - Two runs never overlap.
 * - No wake is lost: any number of wakes during a run cause one more run after it.
 * - After a failure the task rests before it is tried again, however often it is woken. A failure that repeats itself is
 *   reported once.
 * - After `close` nothing runs any more.
 *
 * A Worker does no I/O of its own, and reads time only from timers and `performance.now`, which tests replace.
 */
import { untilTick } from '../../../raft/tick.ts';
import { backoffMs } from './backoff.ts';
import { createGuard, currentSupervisor, isBug } from './supervisor.ts';

export interface WorkerOptions {
  /**
   * Does the task once. Rejects when it failed; must end soon after the signal is aborted. `isPeriodic` is true if the last
   * run succeeded, and nothing but the interval has asked for this run.
   */
  readonly run: (signal: AbortSignal, isPeriodic: boolean) => Promise<void>;
  /**
   * The pause between a successful run and the next run, shortened so that periodic tasks wake together (see
   * `untilTick`). Without it the task runs only when woken.
   */
  readonly intervalMs?: number;
  /** Pause after a failed run; one second by default. */
  readonly retryMs?: number;
  /** Called for each failure that differs from the previous one. If it throws, the supervisor gets the exception; without a supervisor the process ends. */
  readonly onError: (error: unknown) => void;
}

const RETRY_MS = 1_000;
/** The longest pause after a bug. Under a supervisor, the pause doubles with each bug in a row. */
const BUG_RETRY_MS_MAX = 30_000;

export class Worker implements AsyncDisposable {
  readonly #options: WorkerOptions;
  readonly #closing = new AbortController();
  readonly #supervisor = currentSupervisor();
  #bugsInRow = 0;
  #timer: NodeJS.Timeout | null = null;
  /** When the next run starts, in `performance.now` time; infinite while none is planned. */
  #dueAtMs = Number.POSITIVE_INFINITY;
  #running: Promise<void> | null = null;
  #error: unknown = null;
  /** True if the last run failed and its retry has not begun. */
  #isResting = false;
  /** True if `wake` was called since the last run began. */
  #isWoken = false;
  /** The resolve functions of the `finish` calls that are waiting for the next run to begin. */
  #waiting: (() => void)[] = [];

  /** Creates the worker. The first run comes after one interval, or when the task is woken. */
  constructor(options: WorkerOptions) {
    this.#options = options;
    this.#supervisor?.workers.push(this);
    if (options.intervalMs !== undefined) this.wake(options.intervalMs);
  }

  /** The error of the last run; null if that run succeeded. */
  get error(): unknown {
    return this.#error;
  }

  /** Schedules a run within `delayMs`, unless an earlier run is scheduled already or a failed run awaits its retry. */
  wake(delayMs = 0): void {
    this.#isWoken = true;
    if (!this.#isResting) this.#plan(delayMs);
  }

  /**
   * Triggers a run and resolves when it has ended, whether it succeeded or not. The run begins at once, or as soon as
   * the current run has ended; it does not wait for the pause after a failure.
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

  /**
   * Sets the timer for the next run, or starts the run now if a `finish` call is waiting. Does nothing during a run,
   * because this method is called again when the run ends.
   */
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
    const isPeriodic = !this.#isWoken && served.length === 0 && this.#error === null;
    this.#isWoken = false;
    // The task may wake this worker before its first await, and so before the assignment below.
    this.#running = Promise.resolve();
    this.#running = this.#run(isPeriodic).finally(() => {
      this.#running = null;
      for (const resolve of served) resolve();
      this.#arm();
    });
  }

  async #run(isPeriodic: boolean): Promise<void> {
    const { run, intervalMs, retryMs = RETRY_MS, onError } = this.#options;
    const before = this.#error;
    try {
      await run(this.#closing.signal, isPeriodic);
      this.#error = null;
      this.#bugsInRow = 0;
      if (intervalMs !== undefined) this.#plan(untilTick(intervalMs));
    } catch (error) {
      if (this.#closing.signal.aborted) return;
      this.#error = error;
      this.#isResting = this.#waiting.length === 0;
      this.#bugsInRow = this.#supervisor !== null && isBug(error) ? this.#bugsInRow + 1 : 0;
      const pauseMs = Math.max(retryMs, backoffMs(this.#bugsInRow, retryMs, BUG_RETRY_MS_MAX));
      if (this.#isResting) this.#dueAtMs = performance.now() + pauseMs;
      if (String(error) !== String(before)) createGuard(this.#supervisor)(() => onError(error));
    }
  }
}

/** The `onError` of a task that fails only by a bug. */
export function rethrow(error: unknown): never {
  throw error;
}
