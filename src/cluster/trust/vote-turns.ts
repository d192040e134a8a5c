/**
 * Rate-limits this host's votes for candidates that it does not know to be voters. Each such vote ends the
 * election that is under way, so a faulty learner could keep the cluster without a leader. The known voters
 * therefore get some rounds first, and more after each such vote that has elected nobody. Reads no clock.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import { backoffMs } from '../../lib/async/backoff.ts';

/**
 * The bounds of the pause before a vote for a candidate that is not a known voter. The minimum exceeds two election
 * timeouts, and the maximum exceeds the duration of an election on the slowest disks.
 */
const PAUSE_MS_MIN = 5_000;
const PAUSE_MS_MAX = 60_000;

/** Tracks when each candidate may get its next vote. All times count from when this host lost its leader. */
export class VoteTurns {
  /**
   * How many votes each candidate has had, and when it had the last. Votes are counted per candidate, so that a faulty
   * candidate does not use up the turns of a real voter.
   */
  readonly #taken = new Map<ReplicaId, { readonly count: number; readonly atMs: number }>();

  /** True if the candidate may have a vote now, which then counts as its turn. */
  take(candidate: ReplicaId, nowMs: number): boolean {
    const { count, atMs } = this.#taken.get(candidate) ?? { count: 0, atMs: 0 };
    if (nowMs < atMs + backoffMs(count + 1, PAUSE_MS_MIN, PAUSE_MS_MAX)) return false;
    this.#taken.set(candidate, { count: count + 1, atMs: nowMs });
    return true;
  }

  /** Forgets all earlier votes. To be called when this host has a leader. */
  reset(): void {
    this.#taken.clear();
  }
}
