/**
 * The base of the agent's checks that run in the background. A subclass implements `find`, and calls `wake` on the events
 * that concern it. This class runs `find` in a Worker, keeps the result for `status`, and logs the problems that are new.
 */
import { ProblemLog } from '../api/problems/problem-log.ts';
import type { Problem } from '../api/status.ts';
import { Worker, type WorkerOptions } from '../lib/async/worker.ts';
import type { Log } from '../lib/logging/log.ts';
import { rethrowUnlessBusy } from '../linux/kernel.ts';

/** The timing and the log of a check. Without `onError`, an exception of `find` counts as a bug, unless the kernel is busy. */
interface CheckOptions extends Partial<Omit<WorkerOptions, 'run'>> {
  /**
   * The log that gets each new problem at once. Without it, the agent's StatusLog logs only the problems that persist.
   */
  readonly log?: Log;
}

export abstract class PeriodicCheck implements AsyncDisposable {
  readonly #worker: Worker;
  readonly #unsubscribes: (() => void)[] = [];
  #found: readonly Problem[] = [];

  /** The first run comes after one interval, or when the check is woken. */
  protected constructor({ log, onError = rethrowUnlessBusy, ...timing }: CheckOptions) {
    const problemLog = log && new ProblemLog(log);
    const run = async (signal: AbortSignal): Promise<void> => {
      this.#found = await this.find(signal);
      problemLog?.update(this.problems);
    };
    this.#worker = new Worker({ ...timing, run, onError });
  }

  /** The result of the last run that succeeded. A subclass may add what it can tell without waiting. */
  get problems(): readonly Problem[] {
    return this.#found;
  }

  /** Schedules a run within `delayMs`. */
  wake(delayMs = 0): void {
    this.#worker.wake(delayMs);
  }

  /** Updates `problems` now. False if the check cannot tell yet whether there is a problem. */
  async recheck(): Promise<boolean> {
    await this.#worker.finish();
    return true;
  }

  async close(): Promise<void> {
    for (const unsubscribe of this.#unsubscribes.splice(0)) unsubscribe();
    await this.#worker.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Ends a subscription when the check closes. */
  protected untilClosed(unsubscribe: () => void): void {
    this.#unsubscribes.push(unsubscribe);
  }

  /** Returns all present problems. Two calls never overlap. */
  protected abstract find(signal: AbortSignal): Promise<readonly Problem[]>;
}
