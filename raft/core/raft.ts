/**
 * One replica of the Raft algorithm as a pure state machine: messages, time and confirmations go in, Effects
 * come out. This file only dispatches; the rules are in the files that it imports. There is no clock, no I/O
 * and no randomness of its own, so the same inputs always give the same run.
 *
 * After each call the runtime carries out takeEffects(): it sends `send` at once, writes `persist` in order
 * of seq and then sends its `thenSend`, and gives `restore` and then `apply` to the state machine. It reports
 * persisted(seq) and applied(index).
 */

import { WRITE_REPORTS } from '../limits.ts';
import type { Effects } from './effects.ts';
import {
  handleElectionTimeout,
  handlePreVoteRequest,
  handlePreVoteResponse,
  handleTimeoutNow,
  handleVoteRequest,
  handleVoteResponse,
  ownVotePersisted,
  tickCandidate,
} from './election.ts';
import {
  answerStaleLeader,
  handleAppend,
  handleHeartbeat,
  handleSnapshotChunk,
  isWellFormed,
  type LeaderMessage,
} from './follower.ts';
import { assertInvariants } from './invariants.ts';
import {
  advanceCommit,
  type ChangeResult,
  changeConfiguration,
  leaderDeadline,
  type ProposeResult,
  propose,
  tickLeader,
} from './leader.ts';
import { advanceTransfer, type TransferResult, transferLeadership } from './leadership-transfer.ts';
import { isMember, isVoter, type Membership } from './membership.ts';
import type { Message, PreVoteRequest, TimeoutNow, VoteRequest } from './messages.ts';
import type { ProgressState } from './progress.ts';
import { advanceReads, type ReadResult, readIndex } from './reads.ts';
import { type RaftInit, ReplicaState } from './replica-state.ts';
import {
  handleAccepted,
  handleHeartbeatResponse,
  handleRejected,
  handleSnapshotReceived,
  lowestNeeded,
  replicate,
} from './replication.ts';
import { TermGuard } from './term-guard.ts';
import {
  assert,
  assertNever,
  type Configuration,
  type EntryId,
  type HardState,
  InvariantError,
  type LogIndex,
  type ReplicaId,
  type Role,
  type Snapshot,
  type SnapshotMeta,
  type Term,
  toLogIndex,
} from './types.ts';

export type { ChangeResult, Membership, ProposeResult, RaftInit, ReadResult, TransferResult };

export interface PeerProgress {
  readonly match: LogIndex;
  readonly state: ProgressState['kind'];
  /** The send time of the latest heartbeat to which the peer has responded. */
  readonly lastActive: number;
}

/** The fields of RaftStatus whose cost does not grow with the number of replicas. */
export interface RaftSummary {
  readonly role: Role;
  readonly term: Term;
  readonly leader: ReplicaId | null;
  readonly commit: LogIndex;
  readonly applied: LogIndex;
  readonly last: EntryId;
  /** The configuration in force. */
  readonly configuration: Configuration;
}

export interface RaftStatus extends RaftSummary {
  readonly id: ReplicaId;
  /** The log index of `configuration`. The configuration is committed if this is at most `commit`. */
  readonly configurationIndex: LogIndex;
  /** When this replica became leader; null if it is not leader. */
  readonly leaderSince: number | null;
  /** The replica that this leader is transferring leadership to. */
  readonly transferTarget: ReplicaId | null;
  /** One entry for each peer; empty if this replica is not leader. */
  readonly progress: ReadonlyMap<ReplicaId, PeerProgress>;
}

type ResponseMessage = Exclude<Message, LeaderMessage | PreVoteRequest | VoteRequest | TimeoutNow>;

export class RaftCore {
  readonly #replica: ReplicaState;
  readonly #termGuard: TermGuard;

  constructor(init: RaftInit) {
    this.#replica = new ReplicaState(init);
    this.#termGuard = new TermGuard(this.#replica);
  }

  step(message: Message, now: number): void {
    const replica = this.#at(now);
    if (message.to !== replica.id || message.from === replica.id) return;
    if (needsVoter(message) && this.#cannotLead(message.from)) return;
    if (needsVoter(message) && !this.#termGuard.admitsRequest(message)) return;

    switch (message.kind) {
      case 'pre-vote-request':
        handlePreVoteRequest(replica, message);
        break;
      case 'vote-request':
        handleVoteRequest(replica, message);
        break;
      case 'append-request':
      case 'heartbeat-request':
      case 'snapshot-chunk':
        this.#stepLeaderMessage(message);
        break;
      case 'timeout-now':
        handleTimeoutNow(replica, message);
        break;
      default:
        this.#stepResponse(message);
    }
  }

  tick(now: number): void {
    const replica = this.#at(now);
    const { role } = replica;
    switch (role.kind) {
      case 'follower':
        if (now >= role.electionAt && replica.mayCampaign) handleElectionTimeout(replica);
        else if (now >= replica.leaderLostAt) replica.becomeFollower(replica.term, null);
        break;
      case 'candidate':
        tickCandidate(replica, role);
        break;
      case 'leader':
        tickLeader(replica, role);
        break;
      default:
        assertNever(role);
    }
  }

  /** When tick() must be called next. Infinity if nothing depends on time. */
  deadline(): number {
    const { role, mayCampaign, leaderLostAt } = this.#replica;
    switch (role.kind) {
      case 'follower':
        return mayCampaign ? role.electionAt : leaderLostAt;
      case 'candidate':
        return Math.min(role.electionAt, role.retryAt);
      case 'leader':
        return leaderDeadline(this.#replica, role);
    }
  }

  propose(payload: Uint8Array, now: number): ProposeResult {
    return propose(this.#at(now), payload);
  }

  changeConfiguration(target: Membership, now: number): ChangeResult {
    return changeConfiguration(this.#at(now), target);
  }

  /** Starts a linearizable read. The outcome follows in `Effects.reads`. */
  readIndex(now: number): ReadResult {
    return readIndex(this.#at(now));
  }

  /**
   * Starts a transfer of leadership to the voter `target`. If the transfer fails, `status.transferTarget`
   * becomes null again.
   */
  transferLeadership(target: ReplicaId, now: number): TransferResult {
    return transferLeadership(this.#at(now), target);
  }

  /** Reports that the batch `seq` is durable. Must be called in the order of the batches. */
  persisted(seq: number, now: number): void {
    const replica = this.#at(now);
    replica.journal.persisted(seq);
    replica.writesToReport = WRITE_REPORTS;
    const { role } = replica;
    if (role.kind === 'candidate') ownVotePersisted(replica, role);
    else if (role.kind === 'leader') advanceCommit(replica, role);
  }

  /** Reports that the state machine has applied everything up to `index`. */
  applied(index: LogIndex): void {
    this.#replica.markApplied(index);
  }

  /** The metadata for a snapshot of the present state machine. */
  snapshotMeta(): SnapshotMeta {
    return this.#replica.log.metaAt(this.#replica.applied);
  }

  /**
   * Stores a snapshot of our own state machine and drops the entries that no follower needs any more. Ignores
   * the snapshot if a newer one has arrived from the leader while it was being made.
   */
  compact(snapshot: Snapshot): void {
    const { log, applied, options, role, journal } = this.#replica;
    const { index } = snapshot.meta.last;
    assert(index <= applied, `snapshot ${index} is ahead of applied ${applied}`);
    if (index <= log.snapshotLast.index) return;

    // Keep one entry more than followers need: an append request names the term of the preceding entry.
    const needed = role.kind === 'leader' ? lowestNeeded(this.#replica, role) - 1 : index;
    const trailing = Math.min(needed, index - options.trailingEntries);
    // Keep old entries while they are smaller than the snapshot, and so cheaper to send to a follower.
    const cheaper = options.laggingEntries === 0 ? index : log.lowestWithin(index, snapshot.data.length) - 1;
    const dropTo = toLogIndex(Math.max(0, trailing, Math.min(index - options.laggingEntries, cheaper)));

    log.compact(snapshot, dropTo);
    journal.compacted(snapshot, dropTo);
  }

  /**
   * Reports that a connection to `peer` is open. A leader then contacts the peer at once instead of at the
   * next heartbeat.
   */
  reachable(peer: ReplicaId, now: number): void {
    const { role } = this.#at(now);
    if (role.kind !== 'leader') return;
    role.peers.get(peer)?.reachable(now);
    tickLeader(this.#replica, role);
  }

  /** Returns the effects that have accumulated since the last call, for the runtime to carry out. */
  takeEffects(): Effects {
    const { role } = this.#replica;
    if (role.kind === 'leader') {
      replicate(this.#replica, role);
      advanceReads(this.#replica, role);
      advanceTransfer(this.#replica, role);
    }
    return this.#replica.takeEffects();
  }

  /** The end of the log on this replica's own disk. */
  get durableIndex(): LogIndex {
    return this.#replica.journal.stable;
  }

  /**
   * The current hard state, for a write that only updates the commit index. Valid only while no other write is
   * waiting.
   */
  get hardState(): HardState {
    return this.#replica.hardState;
  }

  get transferTarget(): ReplicaId | null {
    const { role } = this.#replica;
    return role.kind === 'leader' ? (role.transfer?.target ?? null) : null;
  }

  /** The role, term and log position of this replica, without the cost of `status`. */
  get summary(): RaftSummary {
    const { publicRole, term, leader, commit, applied, log } = this.#replica;
    return {
      role: publicRole,
      term,
      leader,
      commit,
      applied,
      last: log.last,
      configuration: log.configuration,
    };
  }

  get status(): RaftStatus {
    const { id, log, role } = this.#replica;
    const progress = new Map<ReplicaId, PeerProgress>();
    if (role.kind === 'leader') {
      for (const [peer, { match, state, activeAt }] of role.peers) {
        progress.set(peer, { match, state: state.kind, lastActive: activeAt });
      }
    }
    return {
      id,
      ...this.summary,
      configurationIndex: log.configurationIndex,
      leaderSince: role.kind === 'leader' ? role.since : null,
      transferTarget: this.transferTarget,
      progress,
    };
  }

  /** Throws if this replica is in a state that must never occur. For tests and simulations. */
  assertInvariants(): void {
    assertInvariants(this.#replica);
  }

  #at(now: number): ReplicaState {
    // Avoid `assert`, whose message would be built on every call. The negated comparison also catches NaN.
    if (!(now >= this.#replica.now))
      throw new InvariantError(`time went back from ${this.#replica.now} to ${now}`);
    this.#replica.now = now;
    return this.#replica;
  }

  /**
   * True if requests from `from` must be ignored: it is not a voter in our configuration, and another leader
   * is alive. Without a live leader we accept them, because `from` may have become a voter through an entry
   * that we lack.
   */
  #cannotLead(from: ReplicaId): boolean {
    const { log, role, now, options } = this.#replica;
    if (isVoter(log.configuration, from)) return false;
    if (role.kind !== 'follower') return role.kind === 'leader';
    return role.leader !== null && role.leader !== from && now < role.heardAt + options.electionTimeoutMsMin;
  }

  #stepLeaderMessage(message: LeaderMessage): void {
    const replica = this.#replica;
    if (!isWellFormed(message)) return;
    if (message.term < replica.term) {
      answerStaleLeader(replica, message);
      return;
    }
    if (message.term > replica.term) replica.becomeFollower(message.term, message.from);

    switch (message.kind) {
      case 'append-request':
        handleAppend(replica, message);
        break;
      case 'heartbeat-request':
        handleHeartbeat(replica, message);
        break;
      case 'snapshot-chunk':
        handleSnapshotChunk(replica, message);
        break;
      default:
        assertNever(message);
    }
  }

  #stepResponse(message: ResponseMessage): void {
    const replica = this.#replica;
    // We send requests only to members, so ignore the response of a replica that was removed since, even with
    // a higher term. `isPeer` is a shortcut that saves a leader the search through all learners.
    const isPeer = replica.role.kind === 'leader' && replica.role.peers.has(message.from);
    if (!isPeer && !isMember(replica.log.configuration, message.from)) return;
    if (!this.#termGuard.admitsResponse(message)) return;

    if (message.term > replica.term) {
      replica.becomeFollower(message.term, null);
      return;
    }

    // A pre-vote response may carry an older term; `nextTerm` tells which pre-vote it belongs to.
    if (message.kind === 'pre-vote-response') {
      handlePreVoteResponse(replica, message);
      return;
    }
    if (message.kind === 'vote-response') {
      if (message.term === replica.term) handleVoteResponse(replica, message);
      return;
    }

    const { role } = replica;
    if (role.kind !== 'leader' || message.term < replica.term) return;
    switch (message.kind) {
      case 'append-accepted':
        if (handleAccepted(replica, role, message)) advanceCommit(replica, role);
        break;
      case 'append-rejected':
        handleRejected(replica, role, message);
        break;
      case 'snapshot-received':
        handleSnapshotReceived(replica, role, message);
        break;
      case 'heartbeat-response':
        handleHeartbeatResponse(replica, role, message);
        break;
      default:
        assertNever(message);
    }
  }
}

/** True for the kinds of message that only voters send. */
function needsVoter(message: Message): boolean {
  switch (message.kind) {
    case 'pre-vote-request':
    case 'vote-request':
    case 'append-request':
    case 'heartbeat-request':
    case 'snapshot-chunk':
    case 'timeout-now':
      return true;
    default:
      return false;
  }
}
