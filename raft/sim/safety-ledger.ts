/**
 * Records the facts that must never change in a simulated cluster: the log before each (index, term), what was
 * committed and by which leader, the leader and the votes of each term, and the bytes of the snapshot at each index. A
 * fact may be reported again but never contradicted; this check covers most of Raft's safety rules.
 *
 * A log prefix is identified by a rolling hash, so equal hashes mean equal logs.
 */
import { hash } from 'node:crypto';
import { crc32 } from 'node:zlib';
import {
  assertNever,
  type Configuration,
  type Entry,
  type EntryId,
  type LogIndex,
  type ReplicaId,
  type Snapshot,
  type Term,
  ZERO_ENTRY,
} from '../core/types.ts';

/** A broken rule of Raft. `rule` is its name; the message tells which replica broke it and how. */
export class ViolationError extends Error {
  override readonly name = 'ViolationError';
  readonly rule: string;

  constructor(rule: string, message: string) {
    super(`${rule}: ${message}`);
    this.rule = rule;
  }
}

export function check(condition: boolean, rule: string, message: () => string): asserts condition {
  if (!condition) throw new ViolationError(rule, message());
}

/** A log prefix: the id of its last entry, and a hash of all entries up to and including that entry. */
export interface Prefix extends EntryId {
  readonly hash: number;
}

export interface Committed extends Prefix {
  /** The term of the first leader that committed the entry. */
  readonly leaderTerm: Term;
  /** The configuration in force at this entry. */
  readonly configuration: Configuration;
}

/** An upper bound for terms: higher than any term in a run. */
const TERMS_MAX = 2 ** 20;

export const NOBODY: Configuration = { voters: [], outgoing: [], learners: [] };

const contents = new WeakMap<Entry, number>();

/** Returns the log prefix that results from appending `entry` to `previous`. */
export function extend(previous: Prefix, entry: Entry): Prefix {
  const content = contents.getOrInsertComputed(entry, contentHash);
  let hash = Math.imul(previous.hash ^ content, 0x85ebca6b) ^ entry.term;
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35) + entry.index;
  return { term: entry.term, index: entry.index, hash: (hash ^ (hash >>> 16)) >>> 0 };
}

function contentHash(entry: Entry): number {
  switch (entry.kind) {
    case 'noop':
      return 1;
    case 'command':
      return crc32(entry.payload, 2);
    case 'configuration':
      return crc32(JSON.stringify(entry.configuration), 3);
    default:
      return assertNever(entry);
  }
}

export class SafetyLedger {
  /** The committed entries by log index. Element 0 is a placeholder for the position before the first entry. */
  readonly committed: Committed[] = [
    {
      term: ZERO_ENTRY.term,
      index: ZERO_ENTRY.index,
      hash: 0,
      leaderTerm: ZERO_ENTRY.term,
      configuration: NOBODY,
    },
  ];
  /** The index of the last confirmed read. */
  lastRead: LogIndex = ZERO_ENTRY.index;
  /** The hash of each log prefix seen so far, keyed by the index and term of its last entry. */
  readonly #hashes = new Map<number, number>();
  readonly #leaders = new Map<Term, ReplicaId>();
  /** For each term, the vote of each voter. */
  readonly #votes = new Map<Term, Map<ReplicaId, ReplicaId>>();
  /** For each term and replica, the longest log that was on its disk during that term. */
  readonly #durable = new Map<Term, Map<ReplicaId, number>>();
  readonly #snapshots = new Map<LogIndex, string>();

  get lastCommitted(): Committed {
    const last = this.committed.at(-1);
    check(last !== undefined, 'facts', () => 'nothing is committed');
    return last;
  }

  committedAt(index: LogIndex): Committed | null {
    return this.committed[index] ?? null;
  }

  leaderOf(term: Term): ReplicaId | null {
    return this.#leaders.get(term) ?? null;
  }

  /** The candidate that `voter` has durably voted for in `term`, or null. */
  voteOf(voter: ReplicaId, term: Term): ReplicaId | null {
    return this.#votes.get(term)?.get(voter) ?? null;
  }

  /** Records the next committed entry. */
  commit({ term, index, hash }: Prefix, leaderTerm: Term, configuration: Configuration): void {
    this.committed.push({ term, index, hash, leaderTerm, configuration });
  }

  /**
   * Records a log prefix, and checks log matching: entries with equal index and term have equal logs before
   * them.
   */
  statePrefix(replica: ReplicaId, prefix: Prefix): void {
    const key = prefix.index * TERMS_MAX + prefix.term;
    const known = this.#hashes.get(key);
    check(known === undefined || known === prefix.hash, 'log matching', () => {
      return `replica ${replica} has another log up to entry ${prefix.index} of term ${prefix.term}`;
    });
    if (known === undefined) this.#hashes.set(key, prefix.hash);
  }

  /** Checks state machine safety: a committed entry never changes, whichever replica reports it. */
  stateCommitted(replica: ReplicaId, prefix: Prefix): void {
    const known = this.committed[prefix.index];
    check(known?.hash === prefix.hash, 'state machine safety', () => {
      const other = known === undefined ? 'nothing' : `an entry of term ${known.term}`;
      return `replica ${replica} takes entry ${prefix.index} of term ${prefix.term} for committed, ${other} is`;
    });
  }

  /** Records the leader of a term, and checks election safety: each term has at most one leader. */
  stateLeader(leader: ReplicaId, term: Term): void {
    const known = this.#leaders.get(term) ?? leader;
    check(
      known === leader,
      'election safety',
      () => `replicas ${known} and ${leader} both lead term ${term}`,
    );
    this.#leaders.set(term, leader);
  }

  stateVote(voter: ReplicaId, term: Term, candidate: ReplicaId): void {
    const votes = this.#votes.getOrInsert(term, new Map());
    const known = votes.get(voter) ?? candidate;
    check(known === candidate, 'one vote a term', () => {
      return `replica ${voter} voted for ${known} and for ${candidate} in term ${term}`;
    });
    votes.set(voter, candidate);
  }

  stateDurable(replica: ReplicaId, term: Term, last: LogIndex): void {
    const reached = this.#durable.getOrInsert(term, new Map());
    reached.set(replica, Math.max(last, reached.get(replica) ?? 0));
  }

  durableIn(replica: ReplicaId, term: Term): number {
    return this.#durable.get(term)?.get(replica) ?? 0;
  }

  /**
   * Records a snapshot, and checks determinism: snapshots at the same index have the same bytes on all
   * replicas.
   */
  stateSnapshot(replica: ReplicaId, snapshot: Snapshot): void {
    const { last, configuration } = snapshot.meta;
    const committed = this.committed[last.index];
    check(committed?.term === last.term, 'snapshot of committed entries', () => {
      return `replica ${replica} has a snapshot at entry ${last.index} of term ${last.term}, which is not committed`;
    });
    const expected = JSON.stringify(committed.configuration);
    check(JSON.stringify(configuration) === expected, 'snapshot carries its configuration', () => {
      return `replica ${replica} has ${JSON.stringify(configuration)} in its snapshot at ${last.index}, not ${expected}`;
    });
    const digest = hash('sha256', snapshot.data);
    const known = this.#snapshots.get(last.index) ?? digest;
    check(
      known === digest,
      'equal state',
      () => `the state of replica ${replica} at ${last.index} is another one`,
    );
    this.#snapshots.set(last.index, digest);
  }
}

/**
 * True if a majority of the voters agrees and, in a joint configuration, also a majority of the outgoing ones. Written
 * independently of the core.
 */
export function isQuorum(configuration: Configuration, agrees: (id: ReplicaId) => boolean): boolean {
  const { voters, outgoing } = configuration;
  const most = (ids: readonly ReplicaId[]): boolean => ids.filter(agrees).length * 2 > ids.length;
  return most(voters) && (outgoing.length === 0 || most(outgoing));
}
