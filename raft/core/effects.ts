/**
 * The effects of the Raft core: the messages to send, the data to write and the entries to apply, as plain
 * data. The runtime takes the effects after each input, carries them out, and reports back with
 * `persisted(seq)` and `applied(index)`.
 *
 * The types enforce the rule "durable before sent": a vote or an acknowledgement can only be put into
 * `persist.thenSend`, which is sent after the write.
 */
import type { Message } from './messages.ts';
import type { Entry, HardState, LogIndex, ReplicaId, Role, Snapshot, Term } from './types.ts';

/** Messages that may be sent at once, because they promise nothing about the sender's disk. */
export type FreeMessage = Exclude<Message, { kind: 'vote-response' | 'append-accepted' }>;

/** One atomic, synced write. The runtime writes batches in the order of `seq`. */
export interface Persist {
  readonly seq: number;
  readonly hardState: HardState;
  /** Delete entries from this index on, before `entries` are written. */
  readonly truncateFrom: LogIndex | null;
  readonly entries: readonly Entry[];
  /** A snapshot that replaces the stored one. */
  readonly snapshot: Snapshot | null;
  /** Delete entries up to and including this index; the snapshot covers them. */
  readonly compactTo: LogIndex | null;
  /** Messages that may leave once the write is durable. */
  readonly thenSend: readonly Message[];
}

/**
 * True if a batch has to be written to the disk. A batch without changes exists only to delay its messages
 * until the earlier batches are durable. A new commit index alone is not worth a write. `written` is the hard
 * state of the last batch that was written.
 */
export function needsWrite(batch: Omit<Persist, 'seq' | 'thenSend'>, written: HardState): boolean {
  return (
    batch.entries.length > 0 ||
    batch.truncateFrom !== null ||
    batch.snapshot !== null ||
    batch.compactTo !== null ||
    batch.hardState.term !== written.term ||
    batch.hardState.vote !== written.vote
  );
}

export interface Effects {
  readonly send: readonly FreeMessage[];
  readonly persist: Persist | null;
  /** Replace the state machine by this snapshot, before `apply`. */
  readonly restore: Snapshot | null;
  /** Committed entries in log order, each exactly once. */
  readonly apply: readonly Entry[];
  /** Outcomes of reads, one for each call of `readIndex`. */
  readonly reads: readonly ReadOutcome[];
  /** The new role, term and leader; set only when the role, the term or the known leader changed. */
  readonly transition: Transition | null;
}

/**
 * The outcome of a linearizable read. `confirmed`: once `index` is applied, the state machine shows every
 * write that was acknowledged before the read began. `lost`: this replica lost leadership first; the caller
 * may ask again.
 */
export type ReadOutcome =
  | { readonly id: number; readonly kind: 'confirmed'; readonly index: LogIndex }
  | { readonly id: number; readonly kind: 'lost' };

export interface Transition {
  readonly role: Role;
  readonly term: Term;
  readonly leader: ReplicaId | null;
}
