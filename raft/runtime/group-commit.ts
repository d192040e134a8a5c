/**
 * Group commit: combines the batches that wait for the disk into one write, which leaves the same log as separate
 * writes would. A write is atomic, so this is also true after a crash, and the messages of all the batches may be sent
 * after the one write. Pure.
 */
import type { Persist } from '../core/effects.ts';
import type { Entry } from '../core/types.ts';
import type { PersistBatch } from '../storage/storage.ts';

export interface Group {
  readonly batch: PersistBatch;
  /** The batches that the write combines, oldest first. */
  readonly members: readonly Persist[];
}

/** Takes the oldest batches that fit into one write, at least one. */
export function takeGroup(waiting: readonly [Persist, ...Persist[]]): Group {
  const [first, ...others] = waiting;
  const members = [first];
  let batch: PersistBatch = first;
  for (const next of others) {
    // A snapshot changes where the log begins. It is rare, so it gets a write of its own.
    if (batch.snapshot !== null || batch.compactTo !== null) break;
    if (next.snapshot !== null || next.compactTo !== null) break;
    batch = join(batch, next);
    members.push(next);
  }
  return { batch, members };
}

function join(earlier: PersistBatch, later: PersistBatch): PersistBatch {
  const { truncateFrom } = later;
  return {
    hardState: later.hardState,
    truncateFrom: lower(earlier.truncateFrom, truncateFrom),
    entries: [...keepBelow(earlier.entries, truncateFrom), ...later.entries],
    snapshot: null,
    compactTo: null,
  };
}

function keepBelow(entries: readonly Entry[], end: number | null): readonly Entry[] {
  return end === null ? entries : entries.filter(({ index }) => index < end);
}

function lower<T extends number>(a: T | null, b: T | null): T | null {
  if (a === null || b === null) return a ?? b;
  return a < b ? a : b;
}
