/**
 * Tries a peer's endpoints in the kernel, one after the other and without probes. That is the only way to
 * find a working endpoint while the peer's agent is stopped, and it costs nothing, because it is done only
 * while the tunnel is dead. Pure.
 */
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import { isSameEndpoint } from './addresses.ts';
import { passPauseMs, trialMs } from './schedule.ts';

export class BlindSearch {
  #untried: UdpEndpoint[] = [];
  #passes = 0;
  #triedAtMs = Number.NEGATIVE_INFINITY;

  /** When the trial of the endpoint in the kernel ends. */
  dueMs(isBusy: boolean): number {
    const isInPass = this.#untried.length > 0;
    return this.#triedAtMs + (isInPass ? trialMs(this.#passes) : passPauseMs(this.#passes, isBusy));
  }

  /**
   * The endpoint to try next; null to keep the current one. `plan` lists the endpoints for one pass of
   * trials. Its last endpoint stays in the kernel until the next pass.
   */
  next(
    current: UdpEndpoint,
    plan: (passes: number) => readonly UdpEndpoint[],
    isAllowed: (endpoint: UdpEndpoint) => boolean,
    nowMs: number,
  ): UdpEndpoint | null {
    const left = this.#untried.length > 0 ? this.#untried : plan(this.#passes);
    const first = left.findIndex((endpoint) => !isSameEndpoint(endpoint, current) && isAllowed(endpoint));
    this.#untried = first < 0 ? [] : left.slice(first + 1);
    if (this.#untried.length === 0) this.#passes += 1;
    this.#triedAtMs = nowMs;
    return left[first] ?? null;
  }
}
