/**
 * The settings of one replica and their defaults. Safety rules cannot be switched off: pre-vote, check-quorum
 * and step-down on removal are always on. Durations are in milliseconds.
 */
import {
  COMMIT_NOTICE_MS,
  ELECTION_TIMEOUT_MS_MAX,
  ELECTION_TIMEOUT_MS_MIN,
  HEARTBEAT_MS,
  LAGGING_ENTRIES,
  LEARNER_HEARTBEAT_MS,
  MAX_APPEND_BYTES,
  MAX_COMMAND_BYTES,
  MAX_DATAGRAM_BYTES,
  MAX_INFLIGHT_BYTES,
  MAX_INFLIGHT_MESSAGES,
  MAX_SNAPSHOT_BYTES,
  MAX_SNAPSHOT_INFLIGHT_BYTES,
  MAX_UNCOMMITTED_BYTES,
  RETRANSMIT_MS_INITIAL,
  RETRANSMIT_MS_MIN,
  SNAPSHOT_CHUNK_BYTES,
  SNAPSHOT_FORMAT_BYTES_MAX,
  SNAPSHOT_RETRY_MS,
  TRAILING_ENTRIES,
} from '../limits.ts';

export interface RaftOptions {
  readonly heartbeatMs: number;
  readonly learnerHeartbeatMs: number;
  /**
   * Replaces `learnerHeartbeatMs` while there are more than 32 learners, which then get their heartbeats in
   * turns. Keep it below every learner's `learnerTimeoutMs`, and below the `activeMs` of a PeerHealth. With
   * `batchesForLearners`, a lost entry is also repeated at this interval. Off by default.
   */
  readonly manyLearnersHeartbeatMs?: number;
  /**
   * Sends a learner committed entries only, in one request at a time. The commit index then arrives with the entries
   * instead of in a second request, and a busy leader sends larger requests instead of more. For clusters with hundreds
   * of learners; off by default.
   */
  readonly batchesForLearners?: boolean;
  /**
   * A learner that has not heard from its leader for this long reports no leader. By default it keeps the
   * last one.
   */
  readonly learnerTimeoutMs?: number;
  /**
   * Lower end of the election timeout. A follower that heard from its leader within this time refuses votes.
   */
  readonly electionTimeoutMsMin: number;
  /** Upper end of the election timeout. A leader to which no quorum responds for this long steps down. */
  readonly electionTimeoutMsMax: number;
  readonly retransmitMsMin: number;
  readonly retransmitMsInitial: number;
  /** How long the leader waits to piggyback a new commit index on a new entry, before it sends the index alone. */
  readonly commitNoticeMs?: number;
  readonly snapshotRetryMs: number;
  readonly snapshotChunkBytes: number;
  readonly maxSnapshotInflightBytes: number;
  /**
   * The size of the state machine's state at which a leader refuses commands. May be raised up to 4 GiB - 1.
   */
  readonly maxSnapshotBytes: number;
  /** Most bytes of entries in an append request to a peer whose log position is not known yet. */
  readonly maxProbeBytes: number;
  readonly maxAppendBytes: number;
  readonly maxInflightBytes: number;
  readonly maxInflightMessages: number;
  readonly maxCommandBytes: number;
  readonly maxUncommittedBytes: number;
  /** Entries kept before the snapshot for followers that are slightly behind. */
  readonly trailingEntries: number;
  /**
   * Most entries kept before the snapshot for followers that still respond but are more than
   * `trailingEntries` behind. The limit may be exceeded while the kept entries are smaller than the snapshot.
   * 0 keeps no entries for such followers.
   */
  readonly laggingEntries: number;
}

const DEFAULTS: RaftOptions = {
  heartbeatMs: HEARTBEAT_MS,
  learnerHeartbeatMs: LEARNER_HEARTBEAT_MS,
  electionTimeoutMsMin: ELECTION_TIMEOUT_MS_MIN,
  electionTimeoutMsMax: ELECTION_TIMEOUT_MS_MAX,
  retransmitMsMin: RETRANSMIT_MS_MIN,
  retransmitMsInitial: RETRANSMIT_MS_INITIAL,
  commitNoticeMs: COMMIT_NOTICE_MS,
  snapshotRetryMs: SNAPSHOT_RETRY_MS,
  snapshotChunkBytes: SNAPSHOT_CHUNK_BYTES,
  maxSnapshotInflightBytes: MAX_SNAPSHOT_INFLIGHT_BYTES,
  maxSnapshotBytes: MAX_SNAPSHOT_BYTES,
  maxProbeBytes: MAX_DATAGRAM_BYTES,
  maxAppendBytes: MAX_APPEND_BYTES,
  maxInflightBytes: MAX_INFLIGHT_BYTES,
  maxInflightMessages: MAX_INFLIGHT_MESSAGES,
  maxCommandBytes: MAX_COMMAND_BYTES,
  maxUncommittedBytes: MAX_UNCOMMITTED_BYTES,
  trailingEntries: TRAILING_ENTRIES,
  laggingEntries: LAGGING_ENTRIES,
};

const MAY_BE_ZERO: ReadonlySet<string> = new Set(['commitNoticeMs', 'trailingEntries', 'laggingEntries']);

/**
 * Returns the defaults with `overrides`. Throws a RangeError that names the wrong option and what it must be.
 */
export function raftOptions(overrides: Partial<RaftOptions> = {}): RaftOptions {
  const options = { ...DEFAULTS, ...overrides };

  const { batchesForLearners: _, ...numbers } = options;
  for (const [name, value] of Object.entries(numbers)) {
    const least = MAY_BE_ZERO.has(name) ? 0 : 1;
    if (!Number.isSafeInteger(value) || value < least) {
      throw new RangeError(`raft option ${name} must be an integer of at least ${least}, not ${value}`);
    }
  }

  if (options.maxSnapshotBytes > SNAPSHOT_FORMAT_BYTES_MAX) {
    throw new RangeError(`raft option maxSnapshotBytes must be at most ${SNAPSHOT_FORMAT_BYTES_MAX}`);
  }
  if (options.electionTimeoutMsMax <= options.electionTimeoutMsMin) {
    throw new RangeError('raft option electionTimeoutMsMax must be more than electionTimeoutMsMin');
  }
  if (options.maxUncommittedBytes < options.maxCommandBytes) {
    throw new RangeError('raft option maxUncommittedBytes must be at least maxCommandBytes');
  }
  if (options.laggingEntries < options.trailingEntries) {
    throw new RangeError('raft option laggingEntries must be at least trailingEntries');
  }
  // With an election timeout below two heartbeat intervals, one lost datagram would start an election.
  if (options.electionTimeoutMsMin < 2 * options.heartbeatMs) {
    throw new RangeError('raft option electionTimeoutMsMin must be at least twice heartbeatMs');
  }
  return options;
}
