/**
 * The basic terms of the Raft paper as types. Terms, log indexes and replica ids are branded numbers with one
 * checked constructor each. Casts to these brands are allowed in this file only, so every such value has been
 * checked.
 *
 * Terms and indexes are safe integers in memory and unsigned 64-bit integers on the wire and on disk.
 */

declare const brand: unique symbol;
export type Brand<T, N extends string> = T & { readonly [brand]: N };

/**
 * Identifies one replica with its disk. An id is used once: a host that lost its disk joins again under a new
 * id.
 */
export type ReplicaId = Brand<number, 'ReplicaId'>;
export type Term = Brand<number, 'Term'>;
export type LogIndex = Brand<number, 'LogIndex'>;

export function toReplicaId(n: number): ReplicaId {
  if (!Number.isSafeInteger(n) || n <= 0) throw new InvariantError(`replica id out of range: ${n}`);
  return n as ReplicaId;
}

export function toTerm(n: number): Term {
  if (!Number.isSafeInteger(n) || n < 0) throw new InvariantError(`term out of range: ${n}`);
  return n as Term;
}

export function toLogIndex(n: number): LogIndex {
  if (!Number.isSafeInteger(n) || n < 0) throw new InvariantError(`log index out of range: ${n}`);
  return n as LogIndex;
}

/**
 * A broken invariant, that is, a bug in this program. The replica never recovers from it, and the process
 * should end.
 */
export class InvariantError extends Error {
  override readonly name = 'InvariantError';
}

/**
 * A leader contradicts what this replica knows for certain: a committed entry, or who leads the term. Apart
 * from a bug, the cause is a voter whose disk was rolled back unnoticed, and that uses its terms and indexes
 * a second time.
 */
export class HistoryConflictError extends InvariantError {
  readonly leader: ReplicaId;

  constructor(leader: ReplicaId, message: string) {
    super(message);
    this.leader = leader;
  }
}

export function assert(condition: boolean, message: string): asserts condition {
  if (!condition) throw new InvariantError(message);
}

/**
 * Throws an InvariantError. Call it in the `default` branch of a switch over a union, so that an unhandled
 * member does not compile.
 */
export function assertNever(value: never): never {
  throw new InvariantError(`unhandled case: ${JSON.stringify(value)}`);
}

/** The position of a log entry. (0, 0) is the position before the first entry. */
export interface EntryId {
  readonly term: Term;
  readonly index: LogIndex;
}

export const ZERO_ENTRY: EntryId = { term: toTerm(0), index: toLogIndex(0) };

/**
 * Voters and learners. While `outgoing` is not empty the configuration is joint: elections and commits then
 * need a majority of `voters` and a majority of `outgoing` (paper section 6). The lists are sorted, and no
 * replica is both voter and learner. A voter that becomes a learner is in `outgoing` and `learners` until the
 * joint phase ends.
 */
export interface Configuration {
  readonly voters: readonly ReplicaId[];
  readonly outgoing: readonly ReplicaId[];
  readonly learners: readonly ReplicaId[];
}

/** The entry that a new leader appends, so that it can commit entries of earlier terms (paper section 8). */
export interface NoopEntry extends EntryId {
  readonly kind: 'noop';
}
export interface CommandEntry extends EntryId {
  readonly kind: 'command';
  /** The application's command, at most MAX_COMMAND_BYTES. Raft does not interpret it. */
  readonly payload: Uint8Array;
}
/**
 * An entry that changes the membership. It is in force on a replica as soon as it is appended there (paper
 * section 6).
 */
export interface ConfigurationEntry extends EntryId {
  readonly kind: 'configuration';
  readonly configuration: Configuration;
}
export type Entry = NoopEntry | CommandEntry | ConfigurationEntry;

/**
 * The state that a replica stores besides its log. Term and vote must be durable before a vote or an
 * acknowledgement is sent. `commit` is only a hint for the next start and may lag behind the real commit
 * index.
 */
export interface HardState {
  readonly term: Term;
  readonly vote: ReplicaId | null;
  readonly commit: LogIndex;
}

export interface SnapshotMeta {
  /** The last entry that the snapshot covers. */
  readonly last: EntryId;
  /** The configuration in force at `last`. */
  readonly configuration: Configuration;
}

export interface Snapshot {
  readonly meta: SnapshotMeta;
  /** The state as the state machine wrote it. */
  readonly data: Uint8Array;
  /** SHA-256 of `data`, verified whenever a snapshot is loaded or received. */
  readonly digest: Uint8Array;
}

export type Role = 'leader' | 'follower' | 'candidate' | 'learner';
