/**
 * The request to stop that SIGTERM and SIGINT make. It has a time limit, which also ends with a second signal.
 */
import { EXIT, type ExitCode, refuse, TsflannelError } from '../errors.ts';

/** The time limit of a stop: a little less than the promised 5 s, because leaving the process takes time as well. */
const STOP_MS_MAX = 4_500;
const SIGNALS = ['SIGTERM', 'SIGINT'] as const;

export class StopRequest {
  /** Rejects when stopping took too long. The caller then leaves the process, whatever is unfinished. */
  readonly overdue: Promise<ExitCode>;
  readonly #listener = (): void => this.#onSignal();
  #requested = false;
  #react: (() => Promise<void>) | undefined;
  #giveUp: (error: unknown) => void = () => undefined;
  #timer: NodeJS.Timeout | undefined;

  constructor() {
    this.overdue = new Promise((_, reject) => {
      this.#giveUp = reject;
    });
    this.overdue.catch(() => undefined); // it may reject when nobody waits for it any more
    for (const signal of SIGNALS) process.on(signal, this.#listener);
  }

  get requested(): boolean {
    return this.#requested;
  }

  /**
   * Sets what to do when the request comes, or does it at once if it has come. Replaces the reaction that was set before.
   * An error of `react` ends the waiting as well.
   */
  whenRequested(react: () => Promise<void>): void {
    this.#react = react;
    if (this.#requested) this.#run();
  }

  release(): void {
    clearTimeout(this.#timer);
    for (const signal of SIGNALS) process.off(signal, this.#listener);
  }

  #onSignal(): void {
    if (this.#requested) {
      this.#giveUp(stoppedEarly('there was a second signal'));
      return;
    }
    this.#requested = true;
    this.#timer = setTimeout(() => this.#giveUp(stoppedEarly('it took 5 s')), STOP_MS_MAX);
    this.#run();
  }

  #run(): void {
    this.#react?.().catch(this.#giveUp);
  }
}

function stoppedEarly(reason: string): TsflannelError {
  return new TsflannelError(
    refuse(
      'stop-overdue',
      EXIT.failed,
      `The agent was ended before it had stopped by itself: ${reason}.`,
      'Nothing is lost: the next start continues from the disk. The log says what the agent was doing.',
    ),
  );
}
