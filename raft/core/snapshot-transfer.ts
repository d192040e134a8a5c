/**
 * Sends a snapshot from the leader to a follower in chunks. The leader finishes the snapshot that it began with, even
 * if it takes a newer one meanwhile. The follower keeps received chunks when the connection breaks or the leader
 * changes, because snapshots at the same index are equal on all replicas. It verifies the digest of the whole snapshot
 * before it replaces anything.
 */
import { isVoter } from './membership.ts';
import type { SnapshotChunk, SnapshotReceived } from './messages.ts';
import type { Progress } from './progress.ts';
import type { LeaderRole, ReplicaState } from './replica-state.ts';
import {
  assert,
  type EntryId,
  type ReplicaId,
  type Snapshot,
  type SnapshotMeta,
  type Term,
} from './types.ts';

/** Sends as many chunks as the window allows. */
export function sendChunks(replica: ReplicaState, to: ReplicaId, progress: Progress): void {
  const { id: from, term, options, now } = replica;
  for (;;) {
    const next = progress.nextChunk;
    if (next === null) return;
    const { meta, data, digest } = next.snapshot;
    const chunk = data.subarray(next.offset, next.offset + options.snapshotChunkBytes);
    const { offset } = next;
    replica.send({
      kind: 'snapshot-chunk',
      from,
      to,
      term,
      meta,
      size: data.length,
      digest,
      offset,
      data: chunk,
    });
    progress.chunkSent(chunk.length, now);
  }
}

export function handleSnapshotReceived(
  replica: ReplicaState,
  leader: LeaderRole,
  message: SnapshotReceived,
): void {
  const progress = leader.peers.get(message.from);
  const isNews = progress?.chunksReceived(message.last, message.received, replica.now) ?? false;
  if (isNews && isVoter(replica.log.configuration, message.from)) leader.progressAt = replica.now;
}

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

/** Adds a chunk. Returns the snapshot if it is now complete. */
export function assemble(replica: ReplicaState, message: SnapshotChunk): Snapshot | null {
  const assembly = assemblyFor(replica, message);
  if (assembly === null) return null;
  assembly.add(message);
  if (!assembly.isComplete) return null;
  replica.incoming = null;
  return assembly.finish(replica.digest);
}

/**
 * The assembly that a chunk belongs to. A newer snapshot, or a different one from a newer leader, replaces the present
 * assembly. Returns null for a late chunk of an older snapshot.
 */
function assemblyFor(replica: ReplicaState, message: SnapshotChunk): SnapshotAssembly | null {
  const { incoming } = replica;
  if (incoming?.isOf(message)) {
    incoming.term = message.term;
    return incoming;
  }
  const isLate =
    incoming !== null &&
    message.term === incoming.term &&
    message.meta.last.index <= incoming.meta.last.index;
  if (isLate) return null;
  replica.incoming = new SnapshotAssembly(message);
  return replica.incoming;
}

function sameEntry(a: EntryId, b: EntryId): boolean {
  return a.term === b.term && a.index === b.index;
}

function sameBytes(a: Uint8Array, b: Uint8Array): boolean {
  return a.length === b.length && a.every((byte, i) => byte === b[i]);
}
