/** Repeats one request to one host for viewers that poll. Viewers share a request, and a host that is down delays nobody. */
import { deadline, untilAborted } from '../../../lib/async/deadline.ts';
import type { QueryFailure } from '../../cluster/queries/query-host.ts';

/** A result of this age is reused. */
const FRESH_MS = 200;
/** Up to this age a result stands in for one that takes longer than WAIT_MS. `unreachable` does at any age. */
const USABLE_MS = 3_000;
const WAIT_MS = 700;

export class HostPoll<T extends object> {
  /** The last report, which stays when the host stops responding. */
  report: T | null = null;
  /** Null if the last request got a report. */
  failure: QueryFailure | null = null;
  #settledAtMs = Number.NEGATIVE_INFINITY;
  /** The wait for the request that is under way; null if none is. */
  #request: Promise<void> | null = null;

  /** Sends the request unless one is under way, and resolves when the fields are as current as is worth waiting for. */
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
