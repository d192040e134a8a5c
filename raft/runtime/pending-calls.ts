/**
 * Calls of RaftNode that wait for an outcome: proposals and membership changes, linearizable reads, and leadership
 * transfers. Each call is answered exactly once.
 */
import type { ReadOutcome, Transition } from '../core/effects.ts';
import type { ReadResult, TransferResult } from '../core/raft.ts';
import type {
  CommandEntry,
  Configuration,
  Entry,
  EntryId,
  LogIndex,
  ReplicaId,
  Term,
} from '../core/types.ts';

export type CommandOutcome<Result> =
  { readonly kind: 'applied'; readonly index: LogIndex; readonly result: Result } | { readonly kind: 'lost' };

/** The outcome of one configuration change. `applied`: the second entry, which ends the joint phase, is applied as well. */
export type ChangeOutcome =
  | { readonly kind: 'applied'; readonly index: LogIndex; readonly configuration: Configuration }
  | { readonly kind: 'lost' };

interface Waiter<F> {
  readonly term: Term;
  readonly settle: (outcome: F | { readonly kind: 'lost' }) => void;
}

export class Proposals<Result> {
  readonly #commands = new Map<LogIndex, Waiter<CommandOutcome<Result>>>();
  readonly #changes = new Map<LogIndex, Waiter<ChangeOutcome>>();
  /** Changes in their joint phase: the first entry is applied, the second one is not. */
  #entered: Waiter<ChangeOutcome>[] = [];

  /** Resolves with the outcome of the command that was appended as `id`. */
  command(id: EntryId): Promise<CommandOutcome<Result>> {
    return wait(this.#commands, id);
  }

  change(id: EntryId): Promise<ChangeOutcome> {
    return wait(this.#changes, id);
  }

  commandApplied(entry: CommandEntry, result: Result): void {
    const { index, term } = entry;
    const waiter = this.#commands.get(index);
    if (waiter?.term !== term) return;
    this.#commands.delete(index);
    waiter.settle({ kind: 'applied', index, result });
  }

  /**
   * Settles the calls that wait for `entry`. Call it for every applied entry; for a command, call `commandApplied`
   * first.
   */
  applied(entry: Entry): void {
    // A proposal that still waits at this index was replaced by another leader's entry.
    this.#commands.get(entry.index)?.settle({ kind: 'lost' });
    this.#commands.delete(entry.index);
    const change = this.#changes.get(entry.index);
    this.#changes.delete(entry.index);
    if (change?.term === entry.term) this.#entered.push(change);
    else change?.settle({ kind: 'lost' });
    if (entry.kind !== 'configuration' || entry.configuration.outgoing.length > 0) return;
    const { index, configuration } = entry;
    for (const { settle } of this.#entered) settle({ kind: 'applied', index, configuration });
    this.#entered = [];
  }

  /** Answers `lost` to every call that waits for an entry of `term` or an earlier term. */
  loseUpTo(term: Term): void {
    for (const map of [this.#commands, this.#changes])
      for (const [index, waiter] of map)
        if (waiter.term <= term) {
          map.delete(index);
          waiter.settle({ kind: 'lost' });
        }
    for (const waiter of this.#entered) if (waiter.term <= term) waiter.settle({ kind: 'lost' });
    this.#entered = this.#entered.filter((waiter) => waiter.term > term);
  }
}

function wait<F>(
  waiting: Map<LogIndex, Waiter<F>>,
  { term, index }: EntryId,
): Promise<F | { readonly kind: 'lost' }> {
  // If a call still waits at this index, its entry was truncated from our log, so answer it with `lost`.
  waiting.get(index)?.settle({ kind: 'lost' });
  return new Promise((resolve) => {
    waiting.set(index, { term, settle: resolve });
  });
}

/** Resolves with the outcome of a call, or with `lost` if `signal` is aborted first. The call itself continues. */
export function lostOnAbort<F>(
  outcome: Promise<F>,
  signal: AbortSignal | undefined,
): Promise<F | { readonly kind: 'lost' }> {
  if (signal === undefined) return outcome;
  return new Promise((resolve, reject) => {
    const abort = (): void => resolve({ kind: 'lost' });
    signal.addEventListener('abort', abort, { once: true });
    if (signal.aborted) abort();
    outcome.then(resolve, reject).finally(() => signal.removeEventListener('abort', abort));
  });
}

/**
 * The outcome of a linearizable read. `ready`: the local state machine shows every write that was acknowledged before
 * the read began. `lost`: leadership ended first; ask again, at whichever replica leads then.
 */
export type ReadAnswer =
  | { readonly kind: 'ready'; readonly index: LogIndex }
  | { readonly kind: 'not-leader'; readonly leader: ReplicaId | null }
  | { readonly kind: 'lost' };

type Settle = (answer: ReadAnswer) => void;

export class Reads {
  /** The reads that began in this turn of the event loop. They share one `readIndex` call to the core. */
  #open: Settle[] | null = null;
  readonly #asked = new Map<number, readonly Settle[]>();
  /** Confirmed reads that wait until the state machine has applied their index, in the order of the indexes. */
  #confirmed: { readonly index: LogIndex; readonly settles: readonly Settle[] }[] = [];

  /**
   * Begins a read. `ask` starts the read in the core. It is called for the first read of a turn and returns undefined if
   * the node has stopped.
   */
  wait(ask: () => ReadResult | undefined): Promise<ReadAnswer> {
    if (this.#open === null) {
      const result = ask() ?? { kind: 'not-leader', leader: null };
      if (result.kind === 'not-leader') return Promise.resolve(result);
      this.#open = [];
      this.#asked.set(result.id, this.#open);
    }
    const open = this.#open;
    return new Promise((resolve) => open.push(resolve));
  }

  /** Ends this turn's batch of reads. Later reads need a new read index, because this batch's may miss newer writes. */
  endTurn(): void {
    this.#open = null;
  }

  settled(outcomes: readonly ReadOutcome[], applied: LogIndex): void {
    for (const outcome of outcomes) {
      const settles = this.#asked.get(outcome.id) ?? [];
      this.#asked.delete(outcome.id);
      if (outcome.kind === 'lost') answer(settles, outcome);
      else this.#confirmed.push({ index: outcome.index, settles });
    }
    this.applied(applied);
  }

  /** Answers the reads that the state machine can now serve. */
  applied(index: LogIndex): void {
    while (this.#confirmed[0] !== undefined && this.#confirmed[0].index <= index) {
      const { index: shown, settles } = this.#confirmed[0];
      this.#confirmed.shift();
      answer(settles, { kind: 'ready', index: shown });
    }
  }

  loseAll(): void {
    this.#open = null;
    const waiting = [...this.#asked.values(), ...this.#confirmed.map(({ settles }) => settles)];
    this.#asked.clear();
    this.#confirmed = [];
    for (const settles of waiting) answer(settles, { kind: 'lost' });
  }
}

function answer(settles: readonly Settle[], how: ReadAnswer): void {
  for (const settle of settles) settle(how);
}

/** The outcome of a leadership transfer. `timed-out`: the target did not become leader in time. */
export type TransferOutcome =
  | { readonly kind: 'transferred' }
  | { readonly kind: 'timed-out' }
  | Exclude<TransferResult, { kind: 'started' }>;

export class Transfers {
  #waiting: { readonly target: ReplicaId; readonly settle: (outcome: TransferOutcome) => void } | null = null;

  wait(target: ReplicaId, start: () => TransferResult | undefined): Promise<TransferOutcome> {
    const result = start() ?? { kind: 'not-leader', leader: null };
    if (result.kind !== 'started') return Promise.resolve(result);
    this.#settle('timed-out');
    return new Promise((settle) => {
      this.#waiting = { target, settle };
    });
  }

  /**
   * Settles the open transfer if it has ended. Called after each turn of the event loop; `pending` is the target of the
   * transfer that the core still attempts.
   */
  observe({ role, leader }: Transition, pending: ReplicaId | null): void {
    if (this.#waiting === null) return;
    if (leader === this.#waiting.target) this.#settle('transferred');
    else if (leader !== null && (role !== 'leader' || pending === null)) this.#settle('timed-out');
  }

  giveUp(): void {
    this.#settle('timed-out');
  }

  #settle(kind: 'transferred' | 'timed-out'): void {
    const waiting = this.#waiting;
    this.#waiting = null;
    waiting?.settle({ kind });
  }
}
