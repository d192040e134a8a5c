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
  readonly witness: SeenPositions;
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
  #life: Incarnation | null = null;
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
    return this.#life !== null;
  }

  get isPaused(): boolean {
    return this.#inbox !== null;
  }

  /** The state machine; null while the process is down. */
  get machine(): StateMachine<unknown> | null {
    return this.#life?.machine ?? null;
  }

  /** True if the process runs and its disk was not replaced by an older copy. */
  get isBelieved(): boolean {
    return this.#life !== null && this.#life.checker !== null;
  }

  /** The clock of the present process; 0 while it is down. */
  get monotonicMs(): number {
    return this.#life?.process.monotonicMs() ?? 0;
  }

  /** The number of log entries that are not known to be committed. */
  get backlog(): number {
    const summary = this.#life?.core.summary;
    return summary === undefined ? 0 : summary.last.index - summary.commit;
  }

  get leads(): boolean {
    return this.#life?.core.summary.role === 'leader';
  }

  /** The status of the core; null while the process is down. */
  get status(): RaftStatus | null {
    return this.#life?.core.status ?? null;
  }

  /** The serialised state of the state machine; null while the process is down. */
  stateBytes(): Uint8Array | null {
    return this.#life === null ? null : Buffer.concat([...this.#life.machine.snapshot()]);
  }

  start(): void {
    const { id, disk, options, machine, timeline, random, checker, tampering, trace } = this.#parts;
    if (this.#life !== null || disk.lost) return;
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
    const witness = new SeenPositions();
    for (const [peer, position] of recovered.seen) witness.observe(peer, position);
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
    this.#life = {
      core,
      checker: watched,
      witness,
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
    this.#keepSavingPositions(this.#life);
    this.#drain(this.#life);
  }

  crash(hasPower = true): CrashEffect {
    if (this.#life === null) return 'nothing';
    this.#life.checker?.stopped(this.id);
    this.#life = null;
    this.#inbox = null;
    return this.disk.crash(hasPower);
  }

  pause(): void {
    if (this.#life !== null) this.#inbox ??= [];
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
    return this.#life?.witness.entries().get(peer);
  }

  deliver(message: Message, { position }: Origin): void {
    this.#enter((life) => {
      if (this.disk.hasDatabase) life.witness.observe(message.from, position);
      const messages = this.#parts.tampering.received?.(message) ?? [message];
      for (const one of messages) life.core.step(one, this.#now(life));
    });
  }

  /** Saves the peers' disk positions on each tick, as the real transport does: also when no further message arrives. */
  #keepSavingPositions(life: Incarnation): void {
    this.#parts.timeline.after(TICK_MS, () => {
      if (life !== this.#life) return;
      const news = this.isPaused ? null : life.witness.takeNews(life.process.monotonicMs());
      if (news !== null) this.disk.remember(news);
      this.#keepSavingPositions(life);
    });
  }

  propose(payload: Uint8Array): ProposeResult | null {
    return this.#enter((life) => life.core.propose(payload, this.#now(life)));
  }

  changeConfiguration(target: Membership): ChangeResult | null {
    return this.#enter((life) => life.core.changeConfiguration(target, this.#now(life)));
  }

  transferLeadership(target: ReplicaId): TransferResult | null {
    return this.#enter((life) => life.core.transferLeadership(target, this.#now(life)));
  }

  /** Starts a read and tells the checker. */
  readIndex(): ReadResult | null {
    return this.#enter((life) => {
      const result = life.core.readIndex(this.#now(life));
      if (result.kind === 'pending') life.checker?.reading(this.id, result.id);
      return result;
    });
  }

  /** Runs a step of the present process. A paused process runs it later, a stopped one never. */
  #enter<T>(step: (life: Incarnation) => T): T | null {
    const life = this.#life;
    if (life === null) return null;
    if (this.#inbox !== null) {
      if (this.#inbox.length < INBOX_MESSAGES_MAX) this.#inbox.push(() => this.#resumeStep(life, step));
      return null;
    }
    this.steps++;
    const result = step(life);
    life.claims.push(life.core.summary);
    if (this.#parts.drainsLate) this.#drainLater(life);
    else this.#drain(life);
    return result;
  }

  #drainLater(life: Incarnation): void {
    if (life.isDrainScheduled) return;
    life.isDrainScheduled = true;
    this.#parts.timeline.after(0, () => {
      life.isDrainScheduled = false;
      if (life !== this.#life) return;
      if (this.#inbox === null) this.#drain(life);
      else this.#inbox.push(() => life === this.#life && this.#drain(life));
    });
  }

  #resumeStep<T>(life: Incarnation, step: (life: Incarnation) => T): void {
    if (life === this.#life) this.#enter(step);
  }

  #drain(life: Incarnation): void {
    const { id, tampering } = this.#parts;
    const { checker } = life;
    for (;;) {
      const taken = life.core.takeEffects();
      const effects = tampering.effects?.(taken, life.core.status) ?? taken;
      checker?.stepped(id, effects, life.claims);
      life.claims = [];
      this.#traceTransition(effects);
      for (const message of effects.send) this.#send(life, message);
      if (effects.persist !== null) this.#write(life, effects.persist);
      if (effects.restore !== null) this.#restore(life, effects.restore);
      const hasApplied = this.#apply(life, effects);
      life.heldReads.push(...effects.reads);
      if (life.heldBack.length === 0) {
        for (const outcome of life.heldReads.splice(0)) this.#answerRead(life, outcome);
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
    if (this.steps % INVARIANT_STEPS === 0) life.core.assertInvariants();
    this.#arm(life);
  }

  #write(life: Incarnation, persist: Persist): void {
    this.disk.write(persist, () => {
      if (life !== this.#life) return;
      // A paused process learns later that the write is complete, and only then sends the messages.
      this.#enterAlways((alive) => {
        for (const message of persist.thenSend) this.#send(alive, message);
        alive.core.persisted(persist.seq, this.#now(alive));
      });
    });
  }

  /** Like `#enter`, but a paused process never drops the step. For timers and disk events, which use no socket buffer. */
  #enterAlways(step: (life: Incarnation) => void): void {
    const life = this.#life;
    if (life === null) return;
    if (this.#inbox !== null) this.#inbox.push(() => this.#resumeStep(life, step));
    else this.#enter(step);
  }

  #restore(life: Incarnation, snapshot: Snapshot): void {
    life.checker?.restoring(this.id, snapshot);
    restoreSnapshot(life.machine, snapshot.data);
    life.heldBack = [];
    life.snapshotting = null;
    life.snapshotIndex = snapshot.meta.last.index;
    this.#parts.trace(`restore ${this.id} ${life.snapshotIndex}`);
    // A state machine must be able to write the restored state again, with the same bytes.
    life.checker?.snapshotTaken(this.id, snapshotOf(snapshot.meta, [...life.machine.snapshot()]));
  }

  /** Returns true if the state machine has applied anything. */
  #apply(life: Incarnation, effects: TamperedEffects): boolean {
    // As in the runtime, entries are held back while a snapshot is being made, unless the machine has stable snapshots.
    life.heldBack.push(...effects.apply);
    if (life.snapshotting !== null && life.machine.hasStableSnapshots !== true) return false;
    const entries = life.heldBack;
    life.heldBack = [];
    for (const entry of entries) {
      life.checker?.applying(this.id, entry);
      if (entry.kind === 'command') applyCommand(life.machine, entry);
    }
    const last = entries.at(-1);
    if (last === undefined) return false;
    life.core.applied(last.index);
    life.claims.push(life.core.summary);
    const isDue = last.index - life.snapshotIndex >= this.#parts.snapshotEntries;
    if (life.snapshotting === null && isDue) this.#startSnapshot(life, last.index);
    return true;
  }

  #startSnapshot(life: Incarnation, index: LogIndex): void {
    life.snapshotting = {};
    life.snapshotIndex = index;
    const pieces = life.machine.snapshot()[Symbol.iterator]();
    this.#makeSnapshot(life, life.core.snapshotMeta(), pieces, []);
  }

  /** Creates a snapshot one piece at a time, so that other events happen in between. */
  #makeSnapshot(
    life: Incarnation,
    meta: SnapshotMeta,
    pieces: Iterator<Uint8Array>,
    made: readonly Uint8Array[],
  ): void {
    const { timeline, random, snapshotPieceMsMax } = this.#parts;
    const { snapshotting } = life;
    timeline.after(random.integer(0, snapshotPieceMsMax), () => {
      if (life !== this.#life) return;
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

  #answerRead(life: Incarnation, outcome: ReadOutcome): void {
    life.checker?.read(this.id, outcome);
    this.#parts.onRead(outcome);
  }

  #send(life: Incarnation, message: Message): void {
    life.checker?.sending(message);
    const { position } = this.disk;
    if (position !== life.origin.position) life.origin = { life: life.origin.life, position };
    this.#parts.send(message, life.origin);
  }

  #traceTransition({ transition }: TamperedEffects): void {
    if (transition === null) return;
    const { role, term, leader } = transition;
    this.#parts.trace(`${role} ${this.id} term ${term} leader ${leader ?? 'none'}`);
  }

  #now(life: Incarnation): number {
    return life.process.monotonicMs();
  }

  /**
   * Sets the single timer for the core's next deadline. A timer that fires earlier is kept, and is set again after
   * firing.
   */
  #arm(life: Incarnation): void {
    const { timeline } = this.#parts;
    const deadline = life.core.deadline();
    if (deadline === Number.POSITIVE_INFINITY) return;
    const due = life.bootedAt + Math.ceil((deadline - life.clockOffset) / life.clockRate);
    const at = Math.max(due, timeline.now + 1);
    if (at >= life.armedAt) return;
    life.armedAt = at;
    timeline.at(at, () => {
      if (life !== this.#life || life.armedAt !== at) return;
      life.armedAt = Number.POSITIVE_INFINITY;
      this.#enterAlways((alive) => alive.core.tick(this.#now(alive)));
    });
  }
}

function snapshotOf(meta: SnapshotMeta, pieces: readonly Uint8Array[]): Snapshot {
  const data = Buffer.concat(pieces);
  return { meta, data, digest: sha256(data) };
}
