/**
 * A simulated process: the real core with its own disk, clock and state machine, treating effects as the runtime does.
 * It can crash at any time, lose its disk, or be paused while messages pile up in its socket buffer. The checker sees
 * every step before its effects leave the process.
 */
import type { Effects, Persist, ReadOutcome } from '../core/effects.ts';
import type { Message } from '../core/messages.ts';
import type { RaftOptions } from '../core/options.ts';
import {
  type ChangeResult,
  type Membership,
  type ProposeResult,
  RaftCore,
  type RaftStatus,
  type RaftSummary,
  type ReadResult,
  type TransferResult,
} from '../core/raft.ts';
import type { Entry, LogIndex, ReplicaId, Snapshot, SnapshotMeta } from '../core/types.ts';
import { sha256 } from '../runtime/snapshotter.ts';
import { applyCommand, restoreSnapshot, type StateMachine } from '../runtime/state-machine.ts';
import type { DiskPosition, Recovered } from '../storage/storage.ts';
import { TICK_MS } from '../tick.ts';
import { SeenPositions } from '../transport/rollback-detection.ts';
import type { Checker } from './checker.ts';
import type { CrashEffect, SimulatedDisk } from './disk.ts';
import type { Random } from './random.ts';
import type { Timeline } from './timeline.ts';

/** The number of messages that fit into the socket buffer of a paused process. */
const INBOX_MESSAGES_MAX = 500;

const YEAR_MS = 365 * 24 * 3_600_000;

/** The core's invariants are checked once in this many steps. */
const INVARIANT_STEPS = 40;

/** Effects that a deliberately faulty core may produce. */
export type TamperedEffects = Omit<Effects, 'send'> & { readonly send: readonly Message[] };

/** Deliberate faults that test the checker. Each function may replace the data that passes through it. */
export interface Tampering {
  readonly recovered?: (id: ReplicaId, recovered: Recovered) => Recovered;
  readonly effects?: (effects: Effects, status: RaftStatus) => TamperedEffects;
  readonly received?: (message: Message) => readonly Message[];
}

/** The clocks that a state machine can read. */
export interface SimulatedProcess {
  /** The monotonic clock. Starts at a random value with each process and runs slightly too fast or too slow. */
  monotonicMs(): number;
  /** The clock of the machine, which jumps when the fault `clock-jump` happens. */
  wallMs(): number;
  /** The true time since the start of the run. For checks only, since no real process knows it. */
  simulatedMs(): number;
}

/** The process that sent a message. */
export interface Origin {
  /** How often the sender has been started, which identifies its process. */
  readonly life: number;
  /** The position of the sender's disk when the message was sent. */
  readonly position: DiskPosition;
}

export interface ReplicaParts {
  readonly id: ReplicaId;
  readonly disk: SimulatedDisk;
  readonly options: RaftOptions;
  readonly machine: (process: SimulatedProcess) => StateMachine<unknown>;
  /** A snapshot is taken after this many applied entries. */
  readonly snapshotEntries: number;
  /** Longest time between two pieces of a snapshot. */
  readonly snapshotPieceMsMax: number;
  /** If true, effects are carried out only after all other events of the same simulated moment, as in an event loop. */
  readonly drainsLate: boolean;
  readonly timeline: Timeline;
  readonly random: Random;
  readonly checker: Checker;
  readonly tampering: Tampering;
  /** Sends a message. `origin` tells which process of this replica sends the message. */
  readonly send: (message: Message, origin: Origin) => void;
  readonly onRead: (outcome: ReadOutcome) => void;
  /** Called if the disk is found damaged. */
  readonly damaged: () => void;
  readonly trace: (line: string) => void;
}

/** The state of one process of a simulated replica, from its start to its crash. */
interface Incarnation {
  readonly core: RaftCore;
  /** The checker; null if the process started from a rolled-back disk. Its peers must refuse it, so it is not checked. */
  readonly checker: Checker | null;
  readonly seenPositions: SeenPositions;
  origin: Origin;
  readonly process: SimulatedProcess;
  readonly machine: StateMachine<unknown>;
  readonly bootedAt: number;
  /** Value of the monotonic clock at the start. */
  readonly clockOffset: number;
  readonly clockRate: number;
  /** The index of the last snapshot that was started or installed. */
  snapshotIndex: number;
  /** Identifies the snapshot in progress; null if there is none. */
  snapshotting: object | null;
  /**
   * Committed entries that are not applied until the snapshot in progress is complete, and the reads that wait for
   * them.
   */
  heldBack: Entry[];
  heldReads: ReadOutcome[];
  /** The core's summaries after each step since its effects were last taken. */
  claims: RaftSummary[];
  isDrainScheduled: boolean;
  /** When the present timer fires, in simulated time. */
  armedAt: number;
}

export class SimulatedReplica {
  readonly id: ReplicaId;
  readonly disk: SimulatedDisk;
  readonly #parts: ReplicaParts;
  #incarnation: Incarnation | null = null;
  /** Steps that wait until a paused process resumes; null while it runs. */
  #inbox: (() => void)[] | null = null;
  /** How often this replica has been started. */
  life = 0;
  /** The number of inputs that the core has handled: messages, timer ticks and write confirmations. */
  steps = 0;
  #wallOffset: number;

  constructor(parts: ReplicaParts) {
    this.id = parts.id;
    this.disk = parts.disk;
    this.#parts = parts;
    this.#wallOffset = parts.random.integer(0, YEAR_MS);
  }

  get isUp(): boolean {
    return this.#incarnation !== null;
  }

  get isPaused(): boolean {
    return this.#inbox !== null;
  }

  /** The state machine; null while the process is down. */
  get machine(): StateMachine<unknown> | null {
    return this.#incarnation?.machine ?? null;
  }

  /** True if the process runs and its disk was not replaced by an older copy. */
  get isBelieved(): boolean {
    return this.#incarnation !== null && this.#incarnation.checker !== null;
  }

  /** The clock of the present process; 0 while it is down. */
  get monotonicMs(): number {
    return this.#incarnation?.process.monotonicMs() ?? 0;
  }

  /** The number of log entries that are not known to be committed. */
  get backlog(): number {
    const summary = this.#incarnation?.core.summary;
    return summary === undefined ? 0 : summary.last.index - summary.commit;
  }

  get leads(): boolean {
    return this.#incarnation?.core.summary.role === 'leader';
  }

  /** The status of the core; null while the process is down. */
  get status(): RaftStatus | null {
    return this.#incarnation?.core.status ?? null;
  }

  /** The serialised state of the state machine; null while the process is down. */
  stateBytes(): Uint8Array | null {
    return this.#incarnation === null ? null : Buffer.concat([...this.#incarnation.machine.snapshot()]);
  }

  start(): void {
    const { id, disk, options, machine, timeline, random, checker, tampering, trace } = this.#parts;
    if (this.#incarnation !== null || disk.lost) return;
    const stored = disk.load();
    if (stored === null) {
      this.#parts.damaged();
      return;
    }
    const recovered = tampering.recovered?.(id, stored) ?? stored;
    const clockOffset = random.integer(0, 1_000_000);
    trace(`start ${id} term ${recovered.hardState.term} commit ${recovered.hardState.commit}`);
    const watched = disk.isRolledBack ? null : checker;
    watched?.started(id, recovered);
    this.life++;
    const seenPositions = new SeenPositions();
    for (const [peer, position] of recovered.seen) seenPositions.observe(peer, position);
    const bootedAt = timeline.now;
    const clockRate = random.integer(980, 1_020) / 1_000;
    const process: SimulatedProcess = {
      monotonicMs: () => clockOffset + (timeline.now - bootedAt) * clockRate,
      wallMs: () => this.#wallOffset + timeline.now,
      simulatedMs: () => timeline.now,
    };
    const core = new RaftCore({
      id,
      options,
      ...recovered,
      random: () => random.next(),
      digest: sha256,
      now: clockOffset,
      // As in the runtime, delay voting after a restart, so that the peers have time to report a rolled-back disk.
      votesFrom: clockOffset + (recovered.hardState.term > 0 ? options.electionTimeoutMsMin : 0),
    });
    this.#incarnation = {
      core,
      checker: watched,
      seenPositions,
      origin: { life: this.life, position: disk.position },
      process,
      machine: machine(process),
      bootedAt,
      clockOffset,
      clockRate,
      snapshotIndex: recovered.snapshot?.meta.last.index ?? 0,
      snapshotting: null,
      heldBack: [],
      heldReads: [],
      claims: [core.summary],
      isDrainScheduled: false,
      armedAt: Number.POSITIVE_INFINITY,
    };
    this.#keepSavingPositions(this.#incarnation);
    this.#drain(this.#incarnation);
  }

  crash(hasPower = true): CrashEffect {
    if (this.#incarnation === null) return 'nothing';
    this.#incarnation.checker?.stopped(this.id);
    this.#incarnation = null;
    this.#inbox = null;
    return this.disk.crash(hasPower);
  }

  pause(): void {
    if (this.#incarnation !== null) this.#inbox ??= [];
  }

  resume(): void {
    const waiting = this.#inbox ?? [];
    this.#inbox = null;
    for (const run of waiting) run();
  }

  /** Moves the wall clock by up to a year in either direction. */
  jumpClock(): void {
    this.#wallOffset += this.#parts.random.integer(-YEAR_MS, YEAR_MS);
  }

  /** The highest position of a peer's disk that this replica knows. */
  seen(peer: ReplicaId): DiskPosition | undefined {
    return this.#incarnation?.seenPositions.entries().get(peer);
  }

  deliver(message: Message, { position }: Origin): void {
    this.#enter((incarnation) => {
      if (this.disk.hasDatabase) incarnation.seenPositions.observe(message.from, position);
      const messages = this.#parts.tampering.received?.(message) ?? [message];
      for (const one of messages) incarnation.core.step(one, this.#now(incarnation));
    });
  }

  /** Saves the peers' disk positions on each tick, as the real transport does: also when no further message arrives. */
  #keepSavingPositions(incarnation: Incarnation): void {
    this.#parts.timeline.after(TICK_MS, () => {
      if (incarnation !== this.#incarnation) return;
      const news = this.isPaused
        ? null
        : incarnation.seenPositions.takeNews(incarnation.process.monotonicMs());
      if (news !== null) this.disk.remember(news);
      this.#keepSavingPositions(incarnation);
    });
  }

  propose(payload: Uint8Array): ProposeResult | null {
    return this.#enter((incarnation) => incarnation.core.propose(payload, this.#now(incarnation)));
  }

  changeConfiguration(target: Membership): ChangeResult | null {
    return this.#enter((incarnation) => incarnation.core.changeConfiguration(target, this.#now(incarnation)));
  }

  transferLeadership(target: ReplicaId): TransferResult | null {
    return this.#enter((incarnation) => incarnation.core.transferLeadership(target, this.#now(incarnation)));
  }

  /** Starts a read and tells the checker. */
  readIndex(): ReadResult | null {
    return this.#enter((incarnation) => {
      const result = incarnation.core.readIndex(this.#now(incarnation));
      if (result.kind === 'pending') incarnation.checker?.reading(this.id, result.id);
      return result;
    });
  }

  /** Runs a step of the present process. A paused process runs it later, a stopped one never. */
  #enter<T>(step: (incarnation: Incarnation) => T): T | null {
    const incarnation = this.#incarnation;
    if (incarnation === null) return null;
    if (this.#inbox !== null) {
      if (this.#inbox.length < INBOX_MESSAGES_MAX)
        this.#inbox.push(() => this.#resumeStep(incarnation, step));
      return null;
    }
    this.steps++;
    const result = step(incarnation);
    incarnation.claims.push(incarnation.core.summary);
    if (this.#parts.drainsLate) this.#drainLater(incarnation);
    else this.#drain(incarnation);
    return result;
  }

  #drainLater(incarnation: Incarnation): void {
    if (incarnation.isDrainScheduled) return;
    incarnation.isDrainScheduled = true;
    this.#parts.timeline.after(0, () => {
      incarnation.isDrainScheduled = false;
      if (incarnation !== this.#incarnation) return;
      if (this.#inbox === null) this.#drain(incarnation);
      else this.#inbox.push(() => incarnation === this.#incarnation && this.#drain(incarnation));
    });
  }

  #resumeStep<T>(incarnation: Incarnation, step: (incarnation: Incarnation) => T): void {
    if (incarnation === this.#incarnation) this.#enter(step);
  }

  #drain(incarnation: Incarnation): void {
    const { id, tampering } = this.#parts;
    const { checker } = incarnation;
    for (;;) {
      const taken = incarnation.core.takeEffects();
      const effects = tampering.effects?.(taken, incarnation.core.status) ?? taken;
      checker?.stepped(id, effects, incarnation.claims);
      incarnation.claims = [];
      this.#traceTransition(effects);
      for (const message of effects.send) this.#send(incarnation, message);
      if (effects.persist !== null) this.#write(incarnation, effects.persist);
      if (effects.restore !== null) this.#restore(incarnation, effects.restore);
      const hasApplied = this.#apply(incarnation, effects);
      incarnation.heldReads.push(...effects.reads);
      if (incarnation.heldBack.length === 0) {
        for (const outcome of incarnation.heldReads.splice(0)) this.#answerRead(incarnation, outcome);
      }
      checker?.settled(id);
      const quiet =
        effects.send.length === 0 &&
        effects.persist === null &&
        effects.restore === null &&
        effects.apply.length === 0 &&
        !hasApplied;
      if (quiet) break;
    }
    // Checking the invariants walks the whole log, so doing it at every step would dominate the cost of a run.
    if (this.steps % INVARIANT_STEPS === 0) incarnation.core.assertInvariants();
    this.#arm(incarnation);
  }

  #write(incarnation: Incarnation, persist: Persist): void {
    this.disk.write(persist, () => {
      if (incarnation !== this.#incarnation) return;
      // A paused process learns later that the write is complete, and only then sends the messages.
      this.#enterAlways((alive) => {
        for (const message of persist.thenSend) this.#send(alive, message);
        alive.core.persisted(persist.seq, this.#now(alive));
      });
    });
  }

  /** Like `#enter`, but a paused process never drops the step. For timers and disk events, which use no socket buffer. */
  #enterAlways(step: (incarnation: Incarnation) => void): void {
    const incarnation = this.#incarnation;
    if (incarnation === null) return;
    if (this.#inbox !== null) this.#inbox.push(() => this.#resumeStep(incarnation, step));
    else this.#enter(step);
  }

  #restore(incarnation: Incarnation, snapshot: Snapshot): void {
    incarnation.checker?.restoring(this.id, snapshot);
    restoreSnapshot(incarnation.machine, snapshot.data);
    incarnation.heldBack = [];
    incarnation.snapshotting = null;
    incarnation.snapshotIndex = snapshot.meta.last.index;
    this.#parts.trace(`restore ${this.id} ${incarnation.snapshotIndex}`);
    // A state machine must be able to write the restored state again, with the same bytes.
    incarnation.checker?.snapshotTaken(
      this.id,
      snapshotOf(snapshot.meta, [...incarnation.machine.snapshot()]),
    );
  }

  /** Returns true if the state machine has applied anything. */
  #apply(incarnation: Incarnation, effects: TamperedEffects): boolean {
    // As in the runtime, entries are held back while a snapshot is being made, unless the machine has stable snapshots.
    incarnation.heldBack.push(...effects.apply);
    if (incarnation.snapshotting !== null && incarnation.machine.hasStableSnapshots !== true) return false;
    const entries = incarnation.heldBack;
    incarnation.heldBack = [];
    for (const entry of entries) {
      incarnation.checker?.applying(this.id, entry);
      if (entry.kind === 'command') applyCommand(incarnation.machine, entry);
    }
    const last = entries.at(-1);
    if (last === undefined) return false;
    incarnation.core.applied(last.index);
    incarnation.claims.push(incarnation.core.summary);
    const isDue = last.index - incarnation.snapshotIndex >= this.#parts.snapshotEntries;
    if (incarnation.snapshotting === null && isDue) this.#startSnapshot(incarnation, last.index);
    return true;
  }

  #startSnapshot(incarnation: Incarnation, index: LogIndex): void {
    incarnation.snapshotting = {};
    incarnation.snapshotIndex = index;
    const pieces = incarnation.machine.snapshot()[Symbol.iterator]();
    this.#makeSnapshot(incarnation, incarnation.core.snapshotMeta(), pieces, []);
  }

  /** Creates a snapshot one piece at a time, so that other events happen in between. */
  #makeSnapshot(
    incarnation: Incarnation,
    meta: SnapshotMeta,
    pieces: Iterator<Uint8Array>,
    made: readonly Uint8Array[],
  ): void {
    const { timeline, random, snapshotPieceMsMax } = this.#parts;
    const { snapshotting } = incarnation;
    timeline.after(random.integer(0, snapshotPieceMsMax), () => {
      if (incarnation !== this.#incarnation) return;
      this.#enterAlways((alive) => {
        // A snapshot from the leader has replaced the state meanwhile.
        if (alive.snapshotting !== snapshotting) return;
        const piece = pieces.next();
        if (piece.done !== true) {
          this.#makeSnapshot(alive, meta, pieces, [...made, piece.value]);
          return;
        }
        alive.snapshotting = null;
        const snapshot = snapshotOf(meta, made);
        this.#parts.trace(`snapshot ${this.id} ${meta.last.index}`);
        alive.checker?.snapshotTaken(this.id, snapshot);
        alive.core.compact(snapshot);
      });
    });
  }

  #answerRead(incarnation: Incarnation, outcome: ReadOutcome): void {
    incarnation.checker?.read(this.id, outcome);
    this.#parts.onRead(outcome);
  }

  #send(incarnation: Incarnation, message: Message): void {
    incarnation.checker?.sending(message);
    const { position } = this.disk;
    if (position !== incarnation.origin.position)
      incarnation.origin = { life: incarnation.origin.life, position };
    this.#parts.send(message, incarnation.origin);
  }

  #traceTransition({ transition }: TamperedEffects): void {
    if (transition === null) return;
    const { role, term, leader } = transition;
    this.#parts.trace(`${role} ${this.id} term ${term} leader ${leader ?? 'none'}`);
  }

  #now(incarnation: Incarnation): number {
    return incarnation.process.monotonicMs();
  }

  /**
   * Sets the single timer for the core's next deadline. A timer that fires earlier is kept, and is set again after
   * firing.
   */
  #arm(incarnation: Incarnation): void {
    const { timeline } = this.#parts;
    const deadline = incarnation.core.deadline();
    if (deadline === Number.POSITIVE_INFINITY) return;
    const due =
      incarnation.bootedAt + Math.ceil((deadline - incarnation.clockOffset) / incarnation.clockRate);
    const at = Math.max(due, timeline.now + 1);
    if (at >= incarnation.armedAt) return;
    incarnation.armedAt = at;
    timeline.at(at, () => {
      if (incarnation !== this.#incarnation || incarnation.armedAt !== at) return;
      incarnation.armedAt = Number.POSITIVE_INFINITY;
      this.#enterAlways((alive) => alive.core.tick(this.#now(alive)));
    });
  }
}

function snapshotOf(meta: SnapshotMeta, pieces: readonly Uint8Array[]): Snapshot {
  const data = Buffer.concat(pieces);
  return { meta, data, digest: sha256(data) };
}
