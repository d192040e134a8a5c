/**
 * The log in memory: a snapshot, the entries after it, and some entries before it that are kept for followers
 * slightly behind. Looks up terms, finds conflicts, truncates and compacts. The current configuration is
 * derived from the snapshot and the entries, so truncating a configuration entry automatically restores the
 * previous configuration.
 *
 * The log knows neither the disk (journal.ts) nor the commit index; callers never truncate committed entries.
 */
import { EMPTY_CONFIGURATION } from './membership.ts';
import {
  assert,
  type Configuration,
  type ConfigurationEntry,
  type Entry,
  type EntryId,
  type LogIndex,
  type Snapshot,
  type SnapshotMeta,
  type Term,
  toLogIndex,
  ZERO_ENTRY,
} from './types.ts';

/** Approximate size of an entry without its payload, in memory and on the wire. */
const ENTRY_OVERHEAD_BYTES = 32;
const REPLICA_ID_BYTES = 8;

export function entryBytes(entry: Entry): number {
  switch (entry.kind) {
    case 'noop':
      return ENTRY_OVERHEAD_BYTES;
    case 'command':
      return ENTRY_OVERHEAD_BYTES + entry.payload.length;
    case 'configuration': {
      const { voters, outgoing, learners } = entry.configuration;
      return ENTRY_OVERHEAD_BYTES + REPLICA_ID_BYTES * (voters.length + outgoing.length + learners.length);
    }
  }
}

/** True if `entries` continue the log after `prev`: consecutive indexes, and terms that never fall. */
export function follows(prev: EntryId, entries: readonly Entry[]): boolean {
  let before = prev;
  for (const entry of entries) {
    if (entry.index !== before.index + 1 || entry.term < before.term || entry.term === 0) return false;
    before = entry;
  }
  return true;
}

export class RaftLog {
  #snapshot: Snapshot | null;
  /**
   * The entries, without gaps. They begin no later than right after the snapshot's last index, and end no
   * earlier than that index.
   */
  #entries: Entry[];
  /** The configuration entries after the snapshot, oldest first. */
  #configurations: ConfigurationEntry[];

  constructor(snapshot: Snapshot | null, entries: readonly Entry[]) {
    this.#snapshot = snapshot;
    this.#entries = [...entries];
    const floor = this.snapshotLast;
    const first = this.#entries[0];
    const last = this.#entries.at(-1);

    // After a crash the disk may still hold entries that the snapshot covers.
    if (last !== undefined && last.index < floor.index) this.#entries = [];
    else if (first !== undefined) {
      assert(first.index <= floor.index + 1, `gap between snapshot ${floor.index} and entry ${first.index}`);
      assert(
        follows({ term: first.term, index: toLogIndex(first.index - 1) }, entries),
        'log is not in order',
      );
      assert(
        this.term(floor.index) === floor.term || first.index > floor.index,
        'snapshot belongs to a different log',
      );
    }

    this.#configurations = this.#entries.filter(isConfiguration).filter((e) => e.index > floor.index);
  }

  get snapshot(): Snapshot | null {
    return this.#snapshot;
  }

  /** The last entry that the snapshot covers; (0, 0) without a snapshot. */
  get snapshotLast(): EntryId {
    return this.#snapshot?.meta.last ?? ZERO_ENTRY;
  }

  get firstIndex(): LogIndex {
    return this.#entries[0]?.index ?? toLogIndex(this.snapshotLast.index + 1);
  }

  get last(): EntryId {
    const entry = this.#entries.at(-1);
    return entry === undefined ? this.snapshotLast : { term: entry.term, index: entry.index };
  }

  get lastIndex(): LogIndex {
    return this.#entries.at(-1)?.index ?? this.snapshotLast.index;
  }

  /** The latest configuration, committed or not. */
  get configuration(): Configuration {
    return (
      this.#configurations.at(-1)?.configuration ?? this.#snapshot?.meta.configuration ?? EMPTY_CONFIGURATION
    );
  }

  /**
   * The index of the latest configuration entry, or the snapshot's last index if the snapshot holds that
   * configuration.
   */
  get configurationIndex(): LogIndex {
    return this.#configurations.at(-1)?.index ?? this.snapshotLast.index;
  }

  /** The metadata of a snapshot taken at `index`, which must not be before the present snapshot. */
  metaAt(index: LogIndex): SnapshotMeta {
    const term = this.term(index);
    assert(term !== null && index >= this.snapshotLast.index, `no snapshot possible at ${index}`);
    const configuration =
      this.#configurations.findLast((entry) => entry.index <= index)?.configuration ??
      this.#snapshot?.meta.configuration ??
      EMPTY_CONFIGURATION;
    return { last: { term, index }, configuration };
  }

  /** The term of the entry at `index`, or null if the entry was compacted or does not exist yet. */
  term(index: LogIndex): Term | null {
    const entry = this.#entries[index - this.firstIndex];
    if (entry !== undefined) return entry.term;
    return index === this.snapshotLast.index ? this.snapshotLast.term : null;
  }

  contains(id: EntryId): boolean {
    return this.term(id.index) === id.term;
  }

  /** The entries from `from` to `to`, both included. */
  slice(from: LogIndex, to: LogIndex): readonly Entry[] {
    const first = this.firstIndex;
    assert(from >= first && to <= this.lastIndex, `entries ${from}..${to} are not in the log`);
    return this.#entries.slice(from - first, to - first + 1);
  }

  /** The entries from `from` up to `to` that fit into `bytesMax`, and the first even if it does not. */
  chunk(from: LogIndex, bytesMax: number, to: LogIndex = this.lastIndex): readonly Entry[] {
    const start = from - this.firstIndex;
    assert(start >= 0, `entry ${from} is compacted`);

    let end = start;
    for (let bytes = 0; end <= to - this.firstIndex; end++) {
      const entry = this.#entries[end];
      bytes += entry === undefined ? 0 : entryBytes(entry);
      if (bytes > bytesMax && end > start) break;
    }
    return this.#entries.slice(start, end);
  }

  /** The lowest index from which the entries up to `index` fit into `bytesMax`. */
  lowestWithin(index: LogIndex, bytesMax: number): number {
    let lowest = index + 1;
    for (let bytes = 0; lowest > this.firstIndex; lowest--) {
      const entry = this.#entries[lowest - 1 - this.firstIndex];
      bytes += entry === undefined ? 0 : entryBytes(entry);
      if (bytes > bytesMax) break;
    }
    return lowest;
  }

  bytesAbove(index: LogIndex): number {
    return this.#entries
      .slice(Math.max(0, index + 1 - this.firstIndex))
      .reduce((bytes, entry) => bytes + entryBytes(entry), 0);
  }

  /**
   * The last entry at or before `id.index` whose term is not above `id.term`. A log that ends in `id` cannot
   * match ours after this entry, so the search for a match skips whole terms (paper 5.3). Compacted entries
   * count as matching.
   */
  lastAtMost(id: EntryId): EntryId {
    let index = Math.min(id.index, this.lastIndex);
    for (; index > 0; index--) {
      const term = this.term(toLogIndex(index));
      if (term === null) return { term: id.term, index: toLogIndex(index) };
      if (term <= id.term) return { term, index: toLogIndex(index) };
    }
    return ZERO_ENTRY;
  }

  /** The index of the first of `entries` that this log does not have, or null if it has all of them. */
  firstMissing(entries: readonly Entry[]): LogIndex | null {
    return entries.find((entry) => !this.contains(entry))?.index ?? null;
  }

  append(entries: readonly Entry[]): void {
    assert(follows(this.last, entries), `entries do not follow ${this.lastIndex}`);
    for (const entry of entries) {
      this.#entries.push(entry);
      if (isConfiguration(entry)) this.#configurations.push(entry);
    }
  }

  /** Removes the entry at `from` and everything after it. */
  truncate(from: LogIndex): void {
    assert(from > this.snapshotLast.index, `truncating ${from} inside the snapshot`);
    this.#entries.length = Math.min(this.#entries.length, from - this.firstIndex);
    this.#configurations = this.#configurations.filter((entry) => entry.index < from);
  }

  /** Takes a newer snapshot of this log and drops the entries up to and including `dropTo`. */
  compact(snapshot: Snapshot, dropTo: LogIndex): void {
    const { last } = snapshot.meta;
    assert(last.index > this.snapshotLast.index, 'a snapshot must be newer than the previous one');
    assert(this.contains(last) && dropTo <= last.index, `snapshot ${last.index} does not belong to this log`);

    const drop = Math.max(0, dropTo + 1 - this.firstIndex);
    this.#entries = this.#entries.slice(drop);
    this.#snapshot = snapshot;
    this.#configurations = this.#configurations.filter((entry) => entry.index > last.index);
  }

  /** Replaces the whole log by a snapshot from the leader. */
  restore(snapshot: Snapshot): void {
    this.#snapshot = snapshot;
    this.#entries = [];
    this.#configurations = [];
  }
}

function isConfiguration(entry: Entry): entry is ConfigurationEntry {
  return entry.kind === 'configuration';
}
