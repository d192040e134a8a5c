/**
 * One running replica: connects the core with a clock, a disk, a network and a state machine. Inputs go into the core
 * as they arrive. The core's effects are carried out once per turn of the event loop, so that inputs which arrived
 * together are answered together. There is one write at a time; all batches that queue up meanwhile form the next write
 * (group commit). Votes and acknowledgements are sent only after the write that they depend on.
 *
 * A failed write or a broken invariant stops the replica permanently and is reported to `onFatal`. Writes are never
 * retried, because after a failed sync nobody knows what is on the disk.
 */
import { type Effects, needsWrite, type Persist, type Transition } from '../core/effects.ts';
import type { Message } from '../core/messages.ts';
import { type RaftOptions, raftOptions } from '../core/options.ts';
import { type Membership, RaftCore, type RaftStatus, type RaftSummary } from '../core/raft.ts';
import type { Entry, HardState, LogIndex, ReplicaId, SnapshotMeta } from '../core/types.ts';
import { CLOSE_WAIT_MS, COMMIT_HINT_MS, STATE_MEASURED_MS } from '../limits.ts';
import { copyBytes } from '../storage/bytes.ts';
import type { PeerPositions, PersistBatch, RaftStorage, Recovered } from '../storage/storage.ts';
import type { Transport } from '../transport/transport.ts';
import { DeadlineTimer, monotonicMs } from './clock.ts';
import { NodeCounters } from './counters.ts';
import { takeGroup } from './group-commit.ts';
import { type ConfigurationOutcome, MembershipChange } from './membership-change.ts';
import {
  lostOnAbort,
  Proposals,
  type ReadAnswer,
  Reads,
  type TransferOutcome,
  Transfers,
} from './pending-calls.ts';
import { makeSnapshot, type SnapshotOptions, SnapshotPolicy, sha256 } from './snapshotter.ts';
import { applyCommand, restoreSnapshot, type StateMachine } from './state-machine.ts';

export interface RaftNodeOptions<Result> {
  readonly id: ReplicaId;
  readonly options?: Partial<RaftOptions>;
  readonly snapshots?: Partial<SnapshotOptions>;
  /** The replica's storage. Opened by the caller, who closes it after the node. */
  readonly storage: RaftStorage;
  /** The transport to the peers. Created by the caller, who closes it after the node. */
  readonly transport: Transport;
  /** The application's state machine, which must be empty. It is rebuilt from the snapshot and the log. */
  readonly stateMachine: StateMachine<Result>;
  /** Called once when an error has stopped the replica permanently. The process should exit. */
  readonly onFatal: (error: Error) => void;
  /** Returns a number in [0, 1), uniformly distributed. */
  readonly random?: () => number;
}

export interface ProposeOptions {
  /** The command makes the state smaller, so it is accepted even if the state has reached its limit. */
  readonly shrinksState?: boolean;
  /** A deadline, such as `AbortSignal.timeout(5_000)`. On abort the outcome is `lost`, which means unknown. */
  readonly signal?: AbortSignal;
}

/**
 * The outcome of a proposal. `lost`: nobody can tell whether the command was or will be applied. Propose it again with
 * the same request id, so that your state machine can recognise a duplicate.
 */
export type ProposalOutcome<Result> =
  | { readonly kind: 'applied'; readonly index: LogIndex; readonly result: Result }
  | { readonly kind: 'not-leader'; readonly leader: ReplicaId | null }
  | { readonly kind: 'busy' }
  | { readonly kind: 'transferring' }
  /** The command is too large or, if `reason` is set, the state machine has reached its size limit. */
  | { readonly kind: 'too-large'; readonly reason?: string }
  | { readonly kind: 'lost' };

export class RaftNode<Result> implements AsyncDisposable {
  readonly counters: NodeCounters = new NodeCounters();
  readonly #options: RaftNodeOptions<Result>;
  readonly #raftOptions: RaftOptions;
  readonly #core: RaftCore;
  readonly #proposals = new Proposals<Result>();
  readonly #membership = new MembershipChange(
    () => (this.#isStopped ? null : this.#core.status),
    (target) => this.#change(target),
  );
  readonly #reads = new Reads();
  readonly #transfers = new Transfers();
  readonly #snapshots: SnapshotPolicy;
  /** When the size of the state was last measured, by a snapshot, after it had reached its limit. */
  #measuredMs = Number.NEGATIVE_INFINITY;
  /** A token for the snapshot whose pieces are being read from the state machine; null if there is none. */
  #collecting: object | null = null;
  /**
   * Committed entries that are not applied until the state machine has yielded all pieces of the snapshot in progress.
   */
  #heldBack: Entry[] = [];
  /** The snapshot in progress. Never rejects. */
  #snapshotting: Promise<void> | null = null;
  readonly #timer: DeadlineTimer;
  readonly #transitionListeners = new Set<(transition: Transition) => void>();
  readonly #appliedListeners = new Set<(index: LogIndex) => void>();
  #isDrainScheduled = false;
  /** True after `close` or an error. No input is accepted and nothing is sent any more. */
  #isStopped = false;
  #hasFailed = false;
  #closing: Promise<void> | null = null;
  /** Batches that wait for the disk, oldest first. */
  #waiting: Persist[] = [];
  /** The write in progress. Never rejects. */
  #writing: Promise<void> | null = null;
  /**
   * The save in progress of the peers' disk positions, which reveal a peer whose disk was rolled back. Never rejects.
   */
  #remembering: Promise<void> | null = null;
  /**
   * The peers' disk positions that wait to be saved. Newer positions replace them, so that no queue grows on a
   * slow disk.
   */
  #unsaved: PeerPositions | null = null;
  /** The hard state of the last write. */
  #written: HardState;
  #hintTimer: NodeJS.Timeout | null = null;
  readonly #loseTimers = new Set<NodeJS.Timeout>();
  #isLeader = false;
  /** The role, term and leader that were last reported. */
  #transition: Transition;

  /**
   * Loads the storage and starts the replica. When this resolves, the state machine holds everything that was known to
   * be committed, with or without a quorum. Rejects with StorageDamagedError if the storage cannot be trusted.
   */
  static async start<Result>(options: RaftNodeOptions<Result>): Promise<RaftNode<Result>> {
    const { storage, transport } = options;
    const recovered = await storage.load();
    const node = new RaftNode(options, recovered);
    transport.onMessage = (message) => node.#receive(message);
    transport.onReachable = (peer) => node.#input(() => node.#core.reachable(peer, monotonicMs()));
    transport.position = () => storage.position;
    transport.recall(recovered.seen);
    transport.onSeen = (seen) => node.#remember(seen);
    transport.onRolledBack = (error) => node.#fail(error);
    node.#drain();
    return node;
  }

  private constructor(options: RaftNodeOptions<Result>, recovered: Recovered) {
    this.#options = options;
    this.#raftOptions = raftOptions(options.options);
    this.#snapshots = new SnapshotPolicy(options.snapshots);
    this.#written = recovered.hardState;
    this.#timer = new DeadlineTimer(() => this.#tick());
    const nowMs = monotonicMs();
    // After a restart, delay voting, so that the peers have time to report if our disk was replaced by an older copy.
    const isRestart = recovered.hardState.term > 0;
    this.#core = new RaftCore({
      id: options.id,
      options: this.#raftOptions,
      ...recovered,
      random: options.random ?? Math.random,
      digest: sha256,
      now: nowMs,
      votesFrom: nowMs + (isRestart ? this.#raftOptions.electionTimeoutMsMin : 0),
    });
    this.#transition = this.#core.status;
  }

  status(): RaftStatus {
    return this.#core.status;
  }

  /** The part of `status` that is cheap enough to read for every request, also with hundreds of replicas. */
  summary(): RaftSummary {
    return this.#core.summary;
  }

  /** The end of the log on this replica's own disk. The other voters can commit entries beyond it. */
  get durableIndex(): LogIndex {
    return this.#core.durableIndex;
  }

  /**
   * Proposes a command, which is copied, so `payload` may be reused after the call. Resolves when the command is applied
   * here, or when its outcome can no longer be known. Rejects only with a TypeError, for anything but bytes.
   */
  async propose(payload: Uint8Array, options: ProposeOptions = {}): Promise<ProposalOutcome<Result>> {
    if (!(payload instanceof Uint8Array)) throw new TypeError('a command must be a Uint8Array or a Buffer');
    this.counters.proposals += 1;
    if (options.signal?.aborted === true) return { kind: 'lost' };
    const { maxSnapshotBytes } = this.#raftOptions;
    const isFull = this.#isLeader && this.#snapshots.stateBytes >= maxSnapshotBytes;
    if (isFull && options.shrinksState !== true) return { kind: 'too-large', reason: this.#refuseGrowth() };
    const startedMs = monotonicMs();
    // A command that is too large is refused, so it is not worth a copy.
    const isTooLarge = payload.length > this.#raftOptions.maxCommandBytes;
    const command = isTooLarge ? payload : copyBytes(payload);
    const outcome = this.#input(() => this.#core.propose(command, startedMs));
    if (outcome?.kind === 'appended') {
      const end = await lostOnAbort(this.#proposals.command(outcome.id), options.signal);
      if (end.kind === 'applied') this.counters.commits.observeMs(monotonicMs() - startedMs);
      return end;
    }
    return outcome ?? { kind: 'not-leader', leader: null };
  }

  /**
   * Returns the reason text for a command refused at the state's size limit. From time to time also takes a snapshot to
   * measure the state again, because it may have shrunk.
   */
  #refuseGrowth(): string {
    const nowMs = monotonicMs();
    if (this.#snapshots.hasApplied && nowMs >= this.#measuredMs + STATE_MEASURED_MS) {
      this.#measuredMs = nowMs;
      this.#guard(() => this.#takeSnapshot());
    }
    return (
      `the state machine has reached its limit of ${this.#raftOptions.maxSnapshotBytes} bytes; ` +
      'delete data with commands that are proposed with shrinksState, or raise maxSnapshotBytes on all replicas'
    );
  }

  /**
   * Changes voters and learners. Resolves when the change is complete. A replica that is to become a voter is a learner
   * until it has caught up. If it does not respond, the outcome is `invalid` and the membership stays as it was, because a
   * voter that does not exist could cost the cluster its quorum. Never rejects.
   */
  changeConfiguration(target: Membership): Promise<ConfigurationOutcome> {
    return this.#membership.run(target);
  }

  async #change(target: Membership): Promise<ConfigurationOutcome> {
    const outcome = this.#input(() => this.#core.changeConfiguration(target, monotonicMs()));
    if (outcome?.kind === 'appended') return await this.#proposals.change(outcome.id);
    return outcome ?? { kind: 'not-leader', leader: null };
  }

  /**
   * Begins a linearizable read: when this resolves with `ready`, the local state machine shows every write that was
   * acknowledged before the call. Only the leader can answer. Never rejects.
   */
  readIndex(): Promise<ReadAnswer> {
    return this.#reads.wait(() => this.#input(() => this.#core.readIndex(monotonicMs())));
  }

  /** Transfers leadership to another voter. Meanwhile proposals are answered with `transferring`. Never rejects. */
  transferLeadership(target: ReplicaId): Promise<TransferOutcome> {
    return this.#transfers.wait(target, () =>
      this.#input(() => this.#core.transferLeadership(target, monotonicMs())),
    );
  }

  /**
   * Calls `listener` when the role, the term or the known leader changes. Returns a function that removes the listener.
   */
  onTransition(listener: (transition: Transition) => void): () => void {
    this.#transitionListeners.add(listener);
    return () => this.#transitionListeners.delete(listener);
  }

  /**
   * Calls `listener` after entries or a snapshot were applied up to `index`. Returns a function that removes the
   * listener.
   */
  onApplied(listener: (index: LogIndex) => void): () => void {
    this.#appliedListeners.add(listener);
    return () => this.#appliedListeners.delete(listener);
  }

  /**
   * Stops the replica and waits up to CLOSE_WAIT_MS for the write in progress. Open proposals are answered with `lost`.
   * Idempotent.
   */
  close(): Promise<void> {
    this.#closing ??= this.#shutDown();
    return this.#closing;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  async #shutDown(): Promise<void> {
    if (this.#isDrainScheduled) this.#drain();
    this.#stop();
    const writes = Promise.all([this.#writing, this.#snapshotting, this.#remembering]);
    let timer: NodeJS.Timeout | undefined;
    const isLate = new Promise<'late'>((resolve) => {
      timer = setTimeout(() => resolve('late'), CLOSE_WAIT_MS);
    });
    const end = await Promise.race([writes, isLate]);
    clearTimeout(timer);
    if (end === 'late') return;
    if (this.#isIdle && !this.#hasFailed && this.#isHintDue) await this.#persist(this.#hint(), []);
  }

  #receive(message: Message): void {
    this.#input(() => this.#core.step(message, monotonicMs()));
  }

  #tick(): void {
    this.#input(() => this.#core.tick(monotonicMs()));
  }

  /**
   * Runs one input of the core, and schedules its effects. Every input passes through here. Returns undefined
   * if the node has stopped.
   */
  #input<T>(step: () => T): T | undefined {
    return this.#guard(() => {
      const outcome = step();
      this.#scheduleDrain();
      return outcome;
    });
  }

  #guard<T>(work: () => T): T | undefined {
    if (this.#isStopped) return undefined;
    try {
      return work();
    } catch (error) {
      this.#fail(error);
      return undefined;
    }
  }

  #scheduleDrain(): void {
    if (this.#isDrainScheduled) return;
    this.#isDrainScheduled = true;
    setImmediate(() => this.#drain());
  }

  #drain(): void {
    this.#isDrainScheduled = false;
    this.#guard(() => {
      this.#reads.endTurn();
      const effects = this.#core.takeEffects();
      this.#send(effects.send);
      // Restore before the write, so that a snapshot which the state machine rejects does not replace the log on
      // the disk.
      if (effects.restore !== null) restoreSnapshot(this.#options.stateMachine, effects.restore.data);
      if (effects.persist !== null) this.#waiting.push(effects.persist);
      this.#write();
      this.#apply(effects);
      if (effects.reads.length > 0) this.#reads.settled(effects.reads, this.#core.summary.applied);
      if (effects.transition !== null) this.#changeRole(effects.transition);
      this.#transfers.observe(this.#transition, this.#core.transferTarget);
      this.#timer.set(this.#core.deadline());
      this.#armCommitHint();
    });
  }

  #send(messages: readonly Message[]): void {
    for (const message of messages) this.#options.transport.send(message);
  }

  /** Starts the next write if the disk is free. */
  #write(): void {
    const [first, ...others] = this.#waiting;
    if (this.#writing !== null || first === undefined) return;
    const { batch, members } = takeGroup([first, ...others]);
    this.#waiting = this.#waiting.slice(members.length);
    // A batch without changes needs no write: the earlier batches are durable, so confirm it at once.
    if (!needsWrite(batch, this.#written)) {
      this.#confirm(members);
      this.#write();
      return;
    }
    this.#writing = this.#persist(batch, members);
  }

  /** Saves the disk positions of the peers. No vote or acknowledgement depends on this write. */
  #remember(seen: PeerPositions): void {
    if (this.#isStopped) return;
    this.#unsaved = seen;
    this.#remembering ??= this.#savePositions();
  }

  async #savePositions(): Promise<void> {
    try {
      while (this.#unsaved !== null) {
        const seen = this.#unsaved;
        this.#unsaved = null;
        await this.#options.storage.remember(seen);
      }
    } catch (error) {
      this.#fail(error);
    }
    this.#remembering = null;
  }

  async #persist(batch: PersistBatch, members: readonly Persist[]): Promise<void> {
    const startedMs = monotonicMs();
    try {
      await this.#options.storage.write(batch);
    } catch (error) {
      this.#fail(error);
      return;
    }
    this.counters.writes.observeMs(monotonicMs() - startedMs);
    this.#writing = null;
    this.#written = batch.hardState;
    this.#guard(() => {
      this.#confirm(members);
      this.#write();
    });
  }

  #confirm(members: readonly Persist[]): void {
    for (const { seq, thenSend } of members) {
      this.#core.persisted(seq, monotonicMs());
      this.#send(thenSend);
    }
    this.#scheduleDrain();
  }

  #apply(effects: Effects): void {
    const { stateMachine } = this.#options;
    if (effects.restore !== null) {
      this.counters.snapshotsInstalled += 1;
      this.#snapshots.reset();
      this.#snapshots.stateBytes = effects.restore.data.length;
      // Cancel the snapshot in progress and drop the entries held back for it, because the restored state is newer.
      this.#collecting = null;
      this.#heldBack = [];
      // Nobody can tell which of our open commands the snapshot contains.
      this.#proposals.loseUpTo(this.#core.summary.term);
    }
    if (this.#collecting !== null && stateMachine.hasStableSnapshots !== true) {
      for (const entry of effects.apply) this.#heldBack.push(entry);
      return;
    }
    const index = effects.apply.at(-1)?.index ?? effects.restore?.meta.last.index;
    if (index !== undefined) this.#applyUpTo(index, effects.apply);
  }

  #applyUpTo(index: LogIndex, entries: readonly Entry[]): void {
    for (const entry of entries) this.#applyEntry(entry);
    this.#core.applied(index);
    // Take the core's effects again, because a leader may now send the new commit index to its followers.
    this.#scheduleDrain();
    this.#reads.applied(index);
    if (this.#snapshots.isDue(this.#raftOptions.maxSnapshotBytes)) this.#takeSnapshot();
    for (const listener of [...this.#appliedListeners]) listener(index);
  }

  /** Applies the entries that were held back while the pieces of a snapshot were taken. */
  #applyHeldBack(): void {
    this.#collecting = null;
    const entries = this.#heldBack;
    this.#heldBack = [];
    const index = entries.at(-1)?.index;
    if (index !== undefined) this.#guard(() => this.#applyUpTo(index, entries));
  }

  #applyEntry(entry: Entry): void {
    if (entry.kind === 'command') {
      const result = applyCommand(this.#options.stateMachine, entry);
      this.#proposals.commandApplied(entry, result);
    }
    this.#proposals.applied(entry);
    this.#snapshots.applied(entry);
  }

  #takeSnapshot(): void {
    if (this.#snapshotting !== null) return;
    const pieces = this.#options.stateMachine.snapshot();
    this.#snapshots.reset();
    this.#snapshotting = this.#makeSnapshot(this.#core.snapshotMeta(), pieces);
  }

  async #makeSnapshot(meta: SnapshotMeta, pieces: Iterable<Uint8Array>): Promise<void> {
    try {
      const collecting = {};
      this.#collecting = collecting;
      const isCancelled = (): boolean => this.#isStopped || this.#collecting !== collecting;
      const snapshot = await makeSnapshot(meta, pieces, isCancelled);
      if (!isCancelled()) this.#applyHeldBack();
      if (snapshot === null) return;
      this.#snapshots.stateBytes = snapshot.data.length;
      // Write the snapshot's data ahead of the compaction, so that writes of new entries need not wait for that data.
      await this.#options.storage.stageSnapshot(snapshot);
      this.counters.snapshotsMade += 1;
      this.#input(() => this.#core.compact(snapshot));
    } catch (error) {
      this.#fail(error);
    } finally {
      this.#snapshotting = null;
    }
  }

  #changeRole(transition: Transition): void {
    const isLeader = transition.role === 'leader';
    if (transition.leader !== null && transition.leader !== this.#transition.leader)
      this.counters.leaderChanges += 1;
    this.#transition = transition;
    if (this.#isLeader && !isLeader) this.#loseLater(transition);
    this.#isLeader = isLeader;
    for (const listener of [...this.#transitionListeners]) listener(transition);
  }

  /**
   * Answers the open proposals with `lost` two maximum election timeouts after this replica stopped leading. The delay
   * gives the next leader time to commit them, in which case their callers get the real result.
   */
  #loseLater({ term }: Transition): void {
    const timer = setTimeout(() => {
      this.#loseTimers.delete(timer);
      this.#proposals.loseUpTo(term);
      // Leave the transfer alone if this replica leads again, because it may belong to the new leadership.
      if (!this.#isLeader) this.#transfers.giveUp();
    }, 2 * this.#raftOptions.electionTimeoutMsMax);
    this.#loseTimers.add(timer);
  }

  /** Schedules a write of only the commit index, in case no other write stores the index within COMMIT_HINT_MS. */
  #armCommitHint(): void {
    if (this.#hintTimer !== null || !this.#isHintDue) return;
    this.#hintTimer = setTimeout(() => {
      this.#hintTimer = null;
      if (this.#isStopped || !this.#isHintDue) return;
      if (this.#isIdle) this.#writing = this.#persist(this.#hint(), []);
      else this.#armCommitHint();
    }, COMMIT_HINT_MS);
  }

  get #isHintDue(): boolean {
    return this.#core.hardState.commit > this.#written.commit;
  }

  /** True if nothing is being written and no write is about to start. */
  get #isIdle(): boolean {
    return this.#writing === null && this.#waiting.length === 0 && !this.#isDrainScheduled;
  }

  #hint(): PersistBatch {
    const { hardState } = this.#core;
    return { hardState, truncateFrom: null, entries: [], snapshot: null, compactTo: null };
  }

  #fail(error: unknown): void {
    if (this.#hasFailed) return;
    this.#hasFailed = true;
    this.#stop();
    this.#options.onFatal(error instanceof Error ? error : new Error('the replica failed', { cause: error }));
  }

  #stop(): void {
    this.#isStopped = true;
    this.#timer.close();
    if (this.#hintTimer !== null) clearTimeout(this.#hintTimer);
    for (const timer of this.#loseTimers) clearTimeout(timer);
    this.#proposals.loseUpTo(this.#core.summary.term);
    this.#reads.loseAll();
    this.#transfers.giveUp();
  }
}
