/** The disk as RaftNode needs it. Implemented by LevelStorage, and by MemoryStorage for tests and the simulator. */
import type { InitialState } from '../core/bootstrap.ts';
import type { Persist } from '../core/effects.ts';
import type { ReplicaId, Snapshot, Term } from '../core/types.ts';

/** The stored state that a replica starts with. The entries may begin before the end of the snapshot. */
export interface Recovered extends InitialState {
  /** The disk positions of the peers that the last call of `remember` saved. */
  readonly seen: PeerPositions;
}

/** The position of a replica's disk: its write count and term. Both only grow, so a lower position means lost writes. */
export interface DiskPosition {
  /** The number of writes to the replica's database. */
  readonly writeSequence: number;
  readonly term: Term;
}

export type PeerPositions = ReadonlyMap<ReplicaId, DiskPosition>;

/** The part of a Persist that goes to the disk. */
export type PersistBatch = Omit<Persist, 'seq' | 'thenSend'>;

/**
 * Thrown when the files of a storage exist but cannot be trusted. They are never repaired in place and never used for a
 * vote or an acknowledgement.
 */
export class StorageDamagedError extends Error {
  override readonly name = 'StorageDamagedError';
}

export interface RaftStorage extends AsyncDisposable {
  /** Reads and verifies everything. Throws StorageDamagedError. */
  load(): Promise<Recovered>;
  /** The disk position after the last durable write. Not meaningful before `load`. */
  readonly position: DiskPosition;
  /**
   * Writes a batch atomically; it is durable when this resolves. One call at a time. After a rejection the replica must
   * stop.
   */
  write(batch: PersistBatch): Promise<void>;
  /**
   * Writes the data of a snapshot in small pieces, ahead of the batch that makes it the stored snapshot, so that other
   * writes do not wait for all the data. Does not change what `load` returns. Optional: `write` stages a snapshot that
   * was not staged before. After a rejection the replica must stop.
   */
  stageSnapshot(snapshot: Snapshot): Promise<void>;
  /**
   * Saves the highest known disk positions of the peers, in place of the previous ones. After a rejection the replica
   * must stop.
   */
  remember(seen: PeerPositions): Promise<void>;
  close(): Promise<void>;
}
