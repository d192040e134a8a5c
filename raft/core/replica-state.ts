/**
 * The state of one replica that all roles share: term, vote, log, role and outgoing effects. Provides the
 * steps that every role takes, such as becoming a follower. The rules of the roles are in follower.ts,
 * election.ts, leader.ts and replication.ts.
 */
import type { Effects, FreeMessage, ReadOutcome, Transition } from './effects.ts';
import { Journal } from './journal.ts';
import { RaftLog } from './log.ts';
import { isVoter } from './membership.ts';
import type { Message } from './messages.ts';
import type { RaftOptions } from './options.ts';
import type { Progress } from './progress.ts';
import type { SnapshotAssembly } from './snapshot-assembly.ts';
import {
  assert,
  type Entry,
  type HardState,
  type LogIndex,
  type ReplicaId,
  type Role,
  type Snapshot,
  type Term,
  toLogIndex,
} from './types.ts';

export interface RaftInit {
  readonly id: ReplicaId;
  readonly options: RaftOptions;
  readonly hardState: HardState;
  readonly snapshot: Snapshot | null;
  readonly entries: readonly Entry[];
  /** Returns a number in [0, 1), uniformly distributed. */
  readonly random: () => number;
  /** Computes the SHA-256 digest of `data`. Used to verify received snapshots. */
  readonly digest: (data: Uint8Array) => Uint8Array;
  /** Current time in monotonic milliseconds. */
  readonly now: number;
  /**
   * No vote is granted before this time; default: no wait. After a restart, the wait lets peers report if
   * this replica's disk was replaced by an older copy, which may lack votes and entries that the replica had
   * acknowledged.
   */
  readonly votesFrom?: number;
}

export interface FollowerRole {
  readonly kind: 'follower';
  readonly leader: ReplicaId | null;
  /** When `leader` was last heard from. */
  heardAt: number;
  readonly timeoutMs: number;
  electionAt: number;
}

export interface CandidateRole {
  readonly kind: 'candidate';
  readonly phase: 'pre-vote' | 'vote';
  /** True if the previous leader asked for this election. */
  readonly transfer: boolean;
  /** When this phase began. */
  readonly since: number;
  /** Each voter's response, so that a duplicate counts once. Our own vote is added when it is durable. */
  readonly votes: Map<ReplicaId, boolean>;
  electionAt: number;
  retryAt: number;
}

/** The linearizable reads that the leader has not confirmed yet. */
interface PendingReads {
  /** The ids of the reads for which no heartbeat has been sent yet. */
  waiting: number[];
  /** The reads that wait for the heartbeat round `sequence`, with the commit index at its start. */
  round: { readonly sequence: number; readonly index: LogIndex; readonly ids: readonly number[] } | null;
}

/** A leadership transfer in progress. */
interface Transfer {
  readonly target: ReplicaId;
  readonly deadline: number;
  /** When the target was last asked to campaign. */
  askedAt: number;
}

export interface LeaderRole {
  readonly kind: 'leader';
  readonly since: number;
  readonly peers: Map<ReplicaId, Progress>;
  /** The sequence number of the last heartbeat sent in this term. */
  sequence: number;
  /** The recent heartbeat rounds, whose responses still count. Oldest first, without gaps. */
  readonly rounds: { readonly sequence: number; readonly sentAt: number }[];
  readonly reads: PendingReads;
  transfer: Transfer | null;
  uncommittedBytes: number;
  /** When replication last made progress, as by a voter's acknowledgement. Used to detect a stall. */
  progressAt: number;
}

export type RoleState = FollowerRole | CandidateRole | LeaderRole;

export class ReplicaState {
  readonly id: ReplicaId;
  readonly options: RaftOptions;
  readonly log: RaftLog;
  readonly journal: Journal;
  readonly #random: () => number;
  now: number;
  term: Term;
  vote: ReplicaId | null;
  /** Invariant: snapshot <= applied <= applying <= commit <= last index of the log. */
  #commit: LogIndex;
  #applying: LogIndex;
  #applied: LogIndex;
  role: RoleState;
  readonly digest: (data: Uint8Array) => Uint8Array;
  /** The received part of a snapshot that is ahead of this log. */
  incoming: SnapshotAssembly | null = null;
  /**
   * How many more heartbeat responses to copy to the other voters, so that they learn of our latest disk
   * write. Several are sent because datagrams may be lost.
   */
  writesToReport = 0;
  /** When the other voters last got a copy of our heartbeat response. */
  informedAt: number = Number.NEGATIVE_INFINITY;
  readonly #votesFrom: number;
  #readIds = 0;
  #reads: ReadOutcome[] = [];
  #send: FreeMessage[] = [];
  #restore: Snapshot | null;
  #reported: Transition;

  constructor(init: RaftInit) {
    this.id = init.id;
    this.options = init.options;
    this.log = new RaftLog(init.snapshot, init.entries);
    this.journal = new Journal(init.hardState, this.log.lastIndex);
    this.#random = init.random;
    this.digest = init.digest;
    this.#votesFrom = init.votesFrom ?? init.now;
    this.now = init.now;

    this.term = init.hardState.term;
    this.vote = init.hardState.vote;

    const floor = this.log.snapshotLast.index;
    this.#commit = toLogIndex(Math.max(init.hardState.commit, floor));
    this.#applying = floor;
    this.#applied = floor;
    this.#restore = init.snapshot;
    assert(
      this.#commit <= this.log.lastIndex,
      `commit ${this.#commit} is beyond the log's end ${this.log.lastIndex}`,
    );
    assert(this.log.last.term <= this.term, 'the log is newer than the term');

    this.role = this.#follower(null);
    // The only voter needs no election timeout: there can be no other leader.
    const { voters, outgoing } = this.log.configuration;
    if (outgoing.length === 0 && voters.length === 1 && voters[0] === this.id)
      this.role.electionAt = this.now;

    this.#reported = this.#transition();
  }

  get commit(): LogIndex {
    return this.#commit;
  }

  get applied(): LogIndex {
    return this.#applied;
  }

  get applying(): LogIndex {
    return this.#applying;
  }

  get isVoter(): boolean {
    return isVoter(this.log.configuration, this.id);
  }

  /**
   * True for a voter, and for a former voter whose removal is not committed yet (thesis 4.2.2). Such a former
   * voter may be the only replica with the entry that removes it. Its longer log then makes it reject all
   * other candidates, so it must be able to win itself.
   */
  get mayCampaign(): boolean {
    if (this.isVoter) return true;
    if (this.log.configurationIndex <= this.#commit) return false;
    return isVoter(this.log.metaAt(this.#commit).configuration, this.id);
  }

  get leader(): ReplicaId | null {
    if (this.role.kind === 'leader') return this.id;
    return this.role.kind === 'follower' ? this.role.leader : null;
  }

  get publicRole(): Role {
    return this.role.kind === 'follower' && !this.isVoter ? 'learner' : this.role.kind;
  }

  /** True if this replica leads, or heard from its leader within the minimum election timeout. */
  get leaderIsAlive(): boolean {
    if (this.role.kind === 'leader') return true;
    if (this.role.kind === 'candidate' || this.role.leader === null) return false;
    return this.now - this.role.heardAt < this.options.electionTimeoutMsMin;
  }

  /** When a follower that cannot campaign forgets its leader; infinity if it never does. */
  get leaderLostAt(): number {
    const { role, options } = this;
    if (role.kind !== 'follower' || role.leader === null || this.mayCampaign) return Number.POSITIVE_INFINITY;
    return role.heardAt + (options.learnerTimeoutMs ?? Number.POSITIVE_INFINITY);
  }

  get mayVote(): boolean {
    return this.now >= this.#votesFrom;
  }

  /** True until the current term and vote are durable. */
  get isStoringVote(): boolean {
    const { durable } = this.journal;
    return durable.term !== this.term || durable.vote !== this.vote;
  }

  /** The hard state to store. Its commit index never passes the entries given to the disk. */
  get hardState(): HardState {
    const commit = toLogIndex(Math.min(this.#commit, this.journal.submitted));
    return { term: this.term, vote: this.vote, commit };
  }

  randomTimeout(): number {
    const { electionTimeoutMsMin: min, electionTimeoutMsMax: max } = this.options;
    return min + Math.floor(this.#random() * (max - min));
  }

  /** Becomes a follower in `term`. A leader's open reads are lost. `waitMs` delays our next campaign. */
  becomeFollower(term: Term, leader: ReplicaId | null, waitMs = 0): void {
    if (this.role.kind === 'leader') {
      const { round, waiting } = this.role.reads;
      for (const id of [...(round?.ids ?? []), ...waiting]) this.settleRead({ id, kind: 'lost' });
    }
    this.enterTerm(term);
    this.role = this.#follower(leader);
    this.role.electionAt += waitMs;
  }

  enterTerm(term: Term): void {
    assert(term >= this.term, `term ${this.term} cannot go back to ${term}`);
    if (term === this.term) return;
    this.term = term;
    this.vote = null;
    this.journal.forgetMessages();
  }

  /** Marks everything up to `index` as committed. The log must have these entries. */
  commitTo(index: LogIndex): void {
    assert(index <= this.log.lastIndex, `commit ${index} is beyond the log's end ${this.log.lastIndex}`);
    if (index <= this.#commit) return;
    this.#commit = index;
    if (this.incoming !== null && this.incoming.meta.last.index <= index) this.incoming = null;
  }

  append(entries: readonly Entry[]): void {
    this.log.append(entries);
  }

  truncate(from: LogIndex): void {
    assert(from > this.#commit, `truncating committed entry ${from}`);
    this.log.truncate(from);
    this.journal.truncated(from);
  }

  /** Replaces the log and the state machine by a snapshot from the leader. */
  restore(snapshot: Snapshot): void {
    const { index } = snapshot.meta.last;
    assert(index > this.#commit, `snapshot ${index} is not ahead of commit ${this.#commit}`);

    this.incoming = null;
    this.log.restore(snapshot);
    this.journal.restored(snapshot);
    this.#restore = snapshot;
    this.#commit = index;
    this.#applying = index;
    this.#applied = index;
  }

  markApplied(index: LogIndex): void {
    assert(index <= this.#applying, `applied ${index} was never handed out`);
    if (index > this.#applied) this.#applied = index;
  }

  takeReadId(): number {
    this.#readIds += 1;
    return this.#readIds;
  }

  settleRead(outcome: ReadOutcome): void {
    this.#reads.push(outcome);
  }

  send(message: FreeMessage): void {
    this.#send.push(message);
  }

  /** Sends a message that promises something about the disk, once all changes so far are durable. */
  sendAfterPersist(message: Message): void {
    this.journal.sendAfter(message);
  }

  takeEffects(): Effects {
    const hardState = { term: this.term, vote: this.vote, commit: this.#commit };
    const persist = this.journal.take(hardState, this.log, this.now);

    const apply =
      this.#applying < this.#commit ? this.log.slice(toLogIndex(this.#applying + 1), this.#commit) : [];
    this.#applying = this.#commit;

    const transition = this.#transition();
    const changed =
      transition.role !== this.#reported.role ||
      transition.term !== this.#reported.term ||
      transition.leader !== this.#reported.leader;
    this.#reported = transition;

    const effects: Effects = {
      send: this.#send,
      persist,
      restore: this.#restore,
      apply,
      reads: this.#reads,
      transition: changed ? transition : null,
    };
    this.#send = [];
    this.#reads = [];
    this.#restore = null;
    return effects;
  }

  #transition(): Transition {
    return { role: this.publicRole, term: this.term, leader: this.leader };
  }

  #follower(leader: ReplicaId | null): FollowerRole {
    const timeoutMs = this.randomTimeout();
    return { kind: 'follower', leader, heardAt: this.now, timeoutMs, electionAt: this.now + timeoutMs };
  }
}
