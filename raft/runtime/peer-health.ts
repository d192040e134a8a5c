/**
 * Tells the autopilot which learners have caught up, which have kept up for a while, and which voters are dead. Reads
 * only the status of the local replica, whenever `observe` is called. The history is reset with each new leadership,
 * because a leader trusts only its own observations.
 */
import type { PeerProgress, RaftStatus } from '../core/raft.ts';
import type { ReplicaId } from '../core/types.ts';
import { PEER_ACTIVE_MS, PEER_DEAD_MS, PEER_STABLE_MS, PEER_TRAILING_ENTRIES_MAX } from '../limits.ts';

export interface PeerHealthOptions {
  readonly activeMs: number;
  readonly trailingEntriesMax: number;
  readonly stableMs: number;
  readonly deadMs: number;
}

export interface PeerHealthReport {
  /** Learners that answer and have the log, except for the newest entries. */
  readonly caughtUp: ReadonlySet<ReplicaId>;
  /** Learners that have been caught up for `stableMs`. */
  readonly stable: ReadonlySet<ReplicaId>;
  /** Voters that have not answered for `deadMs`. */
  readonly dead: ReadonlySet<ReplicaId>;
}

const DEFAULTS: PeerHealthOptions = {
  activeMs: PEER_ACTIVE_MS,
  trailingEntriesMax: PEER_TRAILING_ENTRIES_MAX,
  stableMs: PEER_STABLE_MS,
  deadMs: PEER_DEAD_MS,
};

export class PeerHealth {
  readonly #options: PeerHealthOptions;
  /** The start time of the leadership during which `#caughtUpSince` was recorded. */
  #leaderSince: number | null = null;
  /** Since when each learner has been caught up without interruption. */
  #caughtUpSince: ReadonlyMap<ReplicaId, number> = new Map();

  constructor(options: Partial<PeerHealthOptions> = {}) {
    this.#options = { ...DEFAULTS, ...options };
  }

  /** Reports the peers' health. `now` must be from the replica's own clock. All sets are empty unless it leads. */
  observe(status: RaftStatus, now: number): PeerHealthReport {
    const { leaderSince, configuration, progress } = status;
    const { stableMs, deadMs } = this.#options;
    const before = leaderSince === this.#leaderSince ? this.#caughtUpSince : new Map<ReplicaId, number>();
    const since = new Map<ReplicaId, number>();
    for (const learner of configuration.learners) {
      if (isCaughtUp(status, progress.get(learner), now, this.#options))
        since.set(learner, before.get(learner) ?? now);
    }
    this.#leaderSince = leaderSince;
    this.#caughtUpSince = since;
    const isDead = (peer: PeerProgress | undefined): boolean =>
      peer !== undefined && now - peer.lastActive >= deadMs;
    return {
      caughtUp: new Set(since.keys()),
      stable: new Set([...since].flatMap(([learner, at]) => (now - at >= stableMs ? [learner] : []))),
      dead: new Set(configuration.voters.filter((voter) => isDead(progress.get(voter)))),
    };
  }
}

/** True if the peer answers and has the log, except for the newest entries. */
export function isCaughtUp(
  { commit }: RaftStatus,
  peer: PeerProgress | undefined,
  now: number,
  { activeMs, trailingEntriesMax }: PeerHealthOptions = DEFAULTS,
): boolean {
  return (
    peer !== undefined &&
    peer.state === 'replicate' &&
    now - peer.lastActive < activeMs &&
    commit - peer.match <= trailingEntriesMax
  );
}
