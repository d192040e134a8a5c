/**
 * Changes the membership so that only a learner that has caught up becomes a voter. A voter that does not exist or lacks
 * the log could cost the cluster its quorum. One change at a time.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { type Membership, planChange } from '../core/membership.ts';
import type { RaftStatus } from '../core/raft.ts';
import type { Configuration, LogIndex, ReplicaId } from '../core/types.ts';
import { JOIN_SILENCE_MS } from '../limits.ts';
import { monotonicMs } from './clock.ts';
import { isCaughtUp } from './peer-health.ts';

/** The outcome of a membership change. `applied`: the change is complete, its joint phase included. */
export type ConfigurationOutcome =
  | { readonly kind: 'applied'; readonly index: LogIndex; readonly configuration: Configuration }
  | { readonly kind: 'not-leader'; readonly leader: ReplicaId | null }
  | { readonly kind: 'in-progress' }
  | { readonly kind: 'invalid'; readonly reason: string }
  | { readonly kind: 'lost' };

/** How often a change checks whether its new voters have caught up. */
const POLL_MS = 20;

export class MembershipChange {
  readonly #status: () => RaftStatus | null;
  readonly #change: (target: Membership) => Promise<ConfigurationOutcome>;
  readonly #silenceMs: number;
  #isRunning = false;

  /**
   * `status` returns the replica's status, or null when the replica has stopped. `change` asks the core for a single
   * change and resolves when that is complete.
   */
  constructor(
    status: () => RaftStatus | null,
    change: (target: Membership) => Promise<ConfigurationOutcome>,
    silenceMs: number = JOIN_SILENCE_MS,
  ) {
    this.#status = status;
    this.#change = change;
    this.#silenceMs = silenceMs;
  }

  async run(target: Membership): Promise<ConfigurationOutcome> {
    if (this.#isRunning) return { kind: 'in-progress' };
    this.#isRunning = true;
    try {
      return (await this.#admit(target)) ?? (await this.#change(target));
    } finally {
      this.#isRunning = false;
    }
  }

  /** Lets the new voters of `target` catch up as learners. Returns null if the change may continue, else its outcome. */
  async #admit(target: Membership): Promise<ConfigurationOutcome | null> {
    const status = this.#status();
    // Not the leader: pass the change on to the core, which refuses it.
    if (status?.role !== 'leader') return null;
    const { configuration } = status;
    const { voters, learners } = configuration;
    const joining = target.voters.filter((id) => !voters.includes(id));
    // Nothing to wait for if there are no new voters, or if the change is invalid and the core will refuse it.
    if (joining.length === 0 || planChange(configuration, target).kind === 'invalid') return null;
    const unknown = joining.filter((id) => !learners.includes(id));
    if (unknown.length > 0) {
      const outcome = await this.#change({ voters, learners: [...learners, ...unknown] });
      if (outcome.kind !== 'applied') return outcome;
    }
    const silent = await this.#catchUp(joining);
    if (silent === null) return null;
    if (silent === 'lost') return { kind: 'lost' };
    if (unknown.length > 0) await this.#change({ voters, learners });
    return { kind: 'invalid', reason: `replica ${silent} is not responding, so it cannot become a voter` };
  }

  /**
   * Waits until all `joining` replicas have caught up, and then resolves with null. Resolves early with the id of a
   * replica that does not respond, or with `lost` when this replica is no longer leader.
   */
  async #catchUp(joining: readonly ReplicaId[]): Promise<ReplicaId | 'lost' | null> {
    for (;;) {
      const status = this.#status();
      if (status?.role !== 'leader') return 'lost';
      const nowMs = monotonicMs();
      const late = joining.filter((id) => !isCaughtUp(status, status.progress.get(id), nowMs));
      if (late.length === 0) return null;
      const silent = late.find((id) => {
        return nowMs - (status.progress.get(id)?.lastActive ?? 0) >= this.#silenceMs;
      });
      if (silent !== undefined) return silent;
      await delay(POLL_MS);
    }
  }
}
