/**
 * A snapshot that a follower receives in chunks. The follower keeps the chunks when the connection breaks or
 * the leader changes, because snapshots at the same index are equal on all replicas. It verifies the digest
 * of the whole snapshot before it replaces anything.
 */
import type { SnapshotChunk } from './messages.ts';
import { assert, type EntryId, type Snapshot, type SnapshotMeta, type Term } from './types.ts';

/** The received part of a snapshot, from its start and without gaps. */
export class SnapshotAssembly {
  readonly meta: SnapshotMeta;
  readonly size: number;
  readonly digest: Uint8Array;
  /** The term of the newest leader that sent a chunk. */
  term: Term;
  #pieces: Uint8Array[] = [];
  #received = 0;

  constructor({ meta, size, digest, term }: SnapshotChunk) {
    this.meta = meta;
    this.size = size;
    this.digest = digest;
    this.term = term;
  }

  get received(): number {
    return this.#received;
  }

  get isComplete(): boolean {
    return this.#received === this.size;
  }

  isOf({ meta, size, digest }: SnapshotChunk): boolean {
    return sameEntry(meta.last, this.meta.last) && size === this.size && sameBytes(digest, this.digest);
  }

  /** Appends a chunk. Ignores a chunk after a gap and a chunk that is already there. */
  add({ offset, data }: SnapshotChunk): void {
    if (offset !== this.#received) return;
    this.#pieces.push(data);
    this.#received += data.length;
  }

  /** Returns the whole snapshot, or null if it does not match its digest. */
  finish(digestOf: (data: Uint8Array) => Uint8Array): Snapshot | null {
    assert(this.isComplete, 'the snapshot is not complete');

    const data = new Uint8Array(this.size);
    let at = 0;
    for (const piece of this.#pieces) {
      data.set(piece, at);
      at += piece.length;
    }
    this.#pieces = [];

    return sameBytes(digestOf(data), this.digest) ? { meta: this.meta, data, digest: this.digest } : null;
  }
}

function sameEntry(a: EntryId, b: EntryId): boolean {
  return a.term === b.term && a.index === b.index;
}

function sameBytes(a: Uint8Array, b: Uint8Array): boolean {
  return a.length === b.length && a.every((byte, i) => byte === b[i]);
}
