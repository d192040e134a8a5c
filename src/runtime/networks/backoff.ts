/**
 * Paces the repairs of one Docker network. The first few are made at once. If they keep failing or being undone, the pauses
 * between them grow, and the caller reports it. Pure: times are given in milliseconds.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { backoffMs } from '../../lib/async/backoff.ts';

export const PAUSE_MS_MIN = 5_000;
const PAUSE_MS_MAX = 60_000;
const IMMEDIATE_REPAIRS = 5;
/** Earlier repairs are forgotten if no new one is needed for this long after the last pause. */
const CALM_MS = 30_000;

export class Backoff {
  #repairs = 0;
  #notBeforeMs = Number.NEGATIVE_INFINITY;
  #hasRemoved = false;
  #failure: Problem | null = null;

  isDue(nowMs: number): boolean {
    return nowMs >= this.#notBeforeMs;
  }

  /** Whether no repair was needed for so long that the earlier ones can be forgotten. */
  isCalm(nowMs: number): boolean {
    return nowMs > this.#notBeforeMs + CALM_MS;
  }

  /** Records an attempt. `failure` is null if Docker has accepted it. */
  record(action: 'create' | 'remove', failure: Problem | null, nowMs: number): void {
    if (this.isCalm(nowMs)) this.#repairs = 0;
    const hasRemoved = action === 'remove' && failure === null;
    // A removal and the creation that follows count as one repair, so that no pause leaves the host without the
    // network.
    const isHalfDone = hasRemoved && !this.#hasRemoved;
    if (!isHalfDone) this.#repairs++;
    const excess = this.#repairs - IMMEDIATE_REPAIRS;
    const pauseMs = backoffMs(Math.max(1, excess), PAUSE_MS_MIN, PAUSE_MS_MAX);
    this.#notBeforeMs = nowMs + (failure !== null || (excess > 0 && !isHalfDone) ? pauseMs : 0);
    [this.#hasRemoved, this.#failure] = [hasRemoved, failure];
  }

  /** Why the network `name` still needs a repair; null if nothing is amiss. */
  problem(name: string, nowMs: number): Problem | null {
    if (this.isCalm(nowMs)) return null;
    if (this.#failure !== null || this.#repairs <= IMMEDIATE_REPAIRS) return this.#failure;
    return problem('network-repair-repeats', { name, repairs: this.#repairs });
  }
}
