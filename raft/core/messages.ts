/**
 * The messages between replicas. `term` is always the sender's current term. Any message may be lost,
 * duplicated, delayed or reordered.
 */
import type { Entry, EntryId, LogIndex, ReplicaId, SnapshotMeta, Term } from './types.ts';

interface Envelope {
  readonly from: ReplicaId;
  readonly to: ReplicaId;
  readonly term: Term;
}

/** Asks "would you vote for me in `nextTerm`?" and changes no state at the receiver (thesis 9.6). */
export interface PreVoteRequest extends Envelope {
  readonly kind: 'pre-vote-request';
  readonly nextTerm: Term;
  readonly last: EntryId;
}
/** The response to a pre-vote request. `term` may be higher than the receiver's, which then adopts it. */
export interface PreVoteResponse extends Envelope {
  readonly kind: 'pre-vote-response';
  readonly nextTerm: Term;
  readonly granted: boolean;
}
export interface VoteRequest extends Envelope {
  readonly kind: 'vote-request';
  readonly last: EntryId;
  /** True if the leader asked for this election. Voters then vote although it is alive (thesis 4.2.3). */
  readonly transfer: boolean;
}
export interface VoteResponse extends Envelope {
  readonly kind: 'vote-response';
  readonly granted: boolean;
}
export interface AppendRequest extends Envelope {
  readonly kind: 'append-request';
  readonly prev: EntryId;
  readonly entries: readonly Entry[];
  /**
   * The leader's commit index. The receiver commits at most up to the last entry that this message shows to
   * match the leader's log, which may be before the end of the receiver's own log (paper, figure 2).
   */
  readonly commit: LogIndex;
}
/** Acknowledges an append request. Cumulative and idempotent. Also sent when a snapshot is installed. */
export interface AppendAccepted extends Envelope {
  readonly kind: 'append-accepted';
  /** Up to this index the sender's log is durable and equal to the leader's. */
  readonly match: LogIndex;
}
export interface AppendRejected extends Envelope {
  readonly kind: 'append-rejected';
  /** `prev.index` of the rejected request. */
  readonly rejected: LogIndex;
  /**
   * The sender's last entry that could match: the last one at or before `rejected` whose term is not above
   * the term of `prev`.
   */
  readonly hint: EntryId;
}
export interface HeartbeatRequest extends Envelope {
  readonly kind: 'heartbeat-request';
  /** The leader's commit index, but never beyond what the receiver is known to hold. */
  readonly commit: LogIndex;
  /**
   * The heartbeat's sequence number within the leader's term. The response repeats it, so that the leader
   * cannot mistake an old response for a new one.
   */
  readonly sequence: number;
}
/**
 * The response to a heartbeat. Goes to the leader and, after a write, also to the other voters. They ignore
 * the content and only note the sender's disk position, which the transport adds to every message
 * (rollback-detection.ts).
 */
export interface HeartbeatResponse extends Envelope {
  readonly kind: 'heartbeat-response';
  readonly sequence: number;
  /** The sender's last index, from which the leader sees that an append request was lost. */
  readonly lastIndex: LogIndex;
}
/**
 * A piece of a snapshot that replaces the receiver's log up to `meta.last`. Each piece describes the whole
 * snapshot, so that any of them may arrive first. Chunks are never sent as datagrams.
 */
export interface SnapshotChunk extends Envelope {
  readonly kind: 'snapshot-chunk';
  readonly meta: SnapshotMeta;
  /** Bytes of the whole snapshot. */
  readonly size: number;
  /** SHA-256 of the whole snapshot. */
  readonly digest: Uint8Array;
  readonly offset: number;
  readonly data: Uint8Array;
}
/** Reports how much of an incomplete snapshot has arrived. A complete one gets an AppendAccepted. */
export interface SnapshotReceived extends Envelope {
  readonly kind: 'snapshot-received';
  /** The last entry of the snapshot. */
  readonly last: EntryId;
  /** The bytes received without a gap. The transfer continues at this offset, even under another leader. */
  readonly received: number;
}
/** The leader asks the receiver, which has the whole log, to campaign at once (thesis 3.10). */
export interface TimeoutNow extends Envelope {
  readonly kind: 'timeout-now';
}

export type Message =
  | PreVoteRequest
  | PreVoteResponse
  | VoteRequest
  | VoteResponse
  | AppendRequest
  | AppendAccepted
  | AppendRejected
  | HeartbeatRequest
  | HeartbeatResponse
  | SnapshotChunk
  | SnapshotReceived
  | TimeoutNow;
