/**
 * Works out what a batch does to a stored log: which old entries stay, which new ones are added, and where the log then
 * begins. Used by every storage. Throws an InvariantError if the batch contradicts the log, before anything reaches the
 * disk. Pure.
 */
import { assert, type Entry, type EntryId, type LogIndex, type Term, toLogIndex } from '../core/types.ts';
import type { PersistBatch } from './storage.ts';

/** A stored log with the entries after `base` up to `last`. */
export interface StoredLog {
  /** The entry before the first stored one. */
  readonly base: EntryId;
  readonly last: EntryId;
  /** The term of the entry at `index`, which must be between `base` and `last`, both included. */
  termAt(index: LogIndex): Term;
}

export interface WritePlan {
  readonly base: EntryId;
  /** Delete the old entries after this index, and those at or before `base`. */
  readonly keepTo: LogIndex;
  /** New entries, which continue the kept ones. */
  readonly puts: readonly Entry[];
  readonly last: EntryId;
}

export function planWrite(log: StoredLog, batch: PersistBatch, snapshotIndex: LogIndex): WritePlan {
  const { hardState, truncateFrom, entries, snapshot, compactTo } = batch;
  const keepTo =
    truncateFrom === null ? log.last.index : toLogIndex(Math.min(log.last.index, truncateFrom - 1));
  const base = planBase(log, batch, keepTo);
  assert(
    keepTo >= Math.min(log.base.index, base.index),
    `truncation at ${truncateFrom} cuts into the snapshot`,
  );
  const puts = entries.filter((entry) => entry.index > base.index);
  let last: EntryId = keepTo > base.index ? { term: log.termAt(keepTo), index: keepTo } : base;
  for (const entry of puts) {
    assert(entry.index === last.index + 1, `entry ${entry.index} does not follow ${last.index}`);
    assert(entry.term >= last.term, `entry ${entry.index} has a lower term than the one before it`);
    last = { term: entry.term, index: entry.index };
  }
  const snapshotted = snapshot === null ? snapshotIndex : snapshot.meta.last.index;
  assert((compactTo ?? 0) <= snapshotted, `compaction to ${compactTo} goes beyond the snapshot`);
  assert(snapshotted <= hardState.commit, `the snapshot at ${snapshotted} is not committed`);
  assert(hardState.commit <= last.index, `commit ${hardState.commit} is beyond the last entry ${last.index}`);
  assert(hardState.term >= last.term, `term ${hardState.term} is lower than the last entry's`);
  return { base, keepTo, puts, last };
}

/** The entry before the first stored one, after the batch. */
function planBase(log: StoredLog, batch: PersistBatch, keepTo: LogIndex): EntryId {
  const { entries, snapshot, compactTo } = batch;
  if (compactTo === null || compactTo <= log.base.index) return log.base;
  if (snapshot?.meta.last.index === compactTo) {
    // If the log continues after the snapshot, it must be the log that the snapshot describes.
    const agrees = keepTo <= compactTo || log.termAt(compactTo) === snapshot.meta.last.term;
    assert(agrees, `the log kept after ${compactTo} contradicts the snapshot`);
    return snapshot.meta.last;
  }
  const kept = compactTo <= keepTo ? { term: log.termAt(compactTo), index: compactTo } : undefined;
  const found = kept ?? entries.find((entry) => entry.index === compactTo);
  assert(found !== undefined, `compaction to ${compactTo} leads outside the log`);
  return { term: found.term, index: found.index };
}
