/** Polls one host for viewers, such as the web UI. They share a request, and do not wait for a host that is down. */
import { deadline, untilAborted } from '../../../lib/async/deadline.ts';
import type { QueryFailure } from '../../cluster/queries/query-host.ts';

/** The age up to which a result is reused without a new request. */
const FRESH_MS = 200;
/**
 * The age up to which the last result is used if a request takes longer than WAIT_MS. A last result of
 * `unreachable` is used at any age.
 */
const USABLE_MS = 3_000;
const WAIT_MS = 700;

export class HostPoll<T extends object> {
  /** The last report, which stays when the host stops responding. */
  report: T | null = null;
  /** Why the last request failed; null if it got a report. */
  failure: QueryFailure | null = null;
  #settledAtMs = Number.NEGATIVE_INFINITY;
  /** The wait for the request that is under way; null if none is. */
  #request: Promise<void> | null = null;

  /**
   * Sends a request, unless one is under way or the last result is fresh. Resolves when `report` and `failure` are
   * updated, or after WAIT_MS if the last result is still usable.
   */
  async refresh(send: () => Promise<T | QueryFailure>): Promise<void> {
    const ageMs = performance.now() - this.#settledAtMs;
    if (ageMs < FRESH_MS) return;
    if (this.#request === null) {
      const sent = this.#send(send).finally(() => {
        this.#request = null;
      });
      // All viewers share the wait, so a later one does not wait again for a request that is overdue.
      const isUsable = ageMs < USABLE_MS || this.failure === 'unreachable';
      this.#request = isUsable ? untilAborted(sent, deadline(WAIT_MS)) : sent;
    }
    await this.#request;
  }

  async #send(send: () => Promise<T | QueryFailure>): Promise<void> {
    const result = await send();
    this.#settledAtMs = performance.now();
    this.failure = typeof result === 'string' ? result : null;
    if (typeof result !== 'string') this.report = result;
  }
}
