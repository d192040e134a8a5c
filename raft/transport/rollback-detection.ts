/**
 * Detects a replica whose directory was replaced by an older copy. Such a replica may have forgotten votes and
 * acknowledged entries, and cannot see this from its own disk. So its peers remember its disk position (write count and
 * term), and refuse the replica if it reconnects with a lower position. Pure; RaftNode saves the positions.
 *
 * The position in a peer's hello frame may only be compared with positions that were known before the hello was
 * written, because later messages of the peer carry later positions and may arrive first.
 */
import { type ReplicaId, toTerm } from '../core/types.ts';
import { SEEN_MS } from '../limits.ts';
import type { DiskPosition, PeerPositions } from '../storage/storage.ts';

/** The lowest possible disk position. Used where there is no disk, as for an anonymous caller. */
export const NO_POSITION: DiskPosition = { writeSequence: 0, term: toTerm(0) };
/**
 * The disk position in the hellos of a transport that listens before its replica has started. The refusal of such a
 * hello proves no rollback.
 */
export const NOT_STARTED: DiskPosition = { ...NO_POSITION };

export class SeenPositions {
  readonly #seen = new Map<ReplicaId, DiskPosition>();
  #hasNews = false;
  #reportedMs = -SEEN_MS;

  /** Raises the known disk position of a peer. Neither the write sequence nor the term ever goes down. */
  observe(peer: ReplicaId, { writeSequence, term }: DiskPosition): void {
    const seen = this.#seen.get(peer) ?? NO_POSITION;
    if (writeSequence <= seen.writeSequence && term <= seen.term) return;
    this.#seen.set(peer, {
      writeSequence: Math.max(writeSequence, seen.writeSequence),
      term: toTerm(Math.max(term, seen.term)),
    });
    this.#hasNews = true;
  }

  /** Drops a replica that is no longer a peer. Its id will not be used again. */
  forget(peer: ReplicaId): void {
    this.#seen.delete(peer);
  }

  /** Returns a copy of the known positions. */
  entries(): PeerPositions {
    return new Map(this.#seen);
  }

  /** Returns the positions if they have changed and the last report was at least SEEN_MS ago; otherwise null. */
  takeNews(nowMs: number): PeerPositions | null {
    if (!this.#hasNews || nowMs - this.#reportedMs < SEEN_MS) return null;
    this.#hasNews = false;
    this.#reportedMs = nowMs;
    return this.entries();
  }
}

/** True if the disk at `position` has lost writes that were `seen`. */
export function isBehind(position: DiskPosition, seen: DiskPosition | undefined): boolean {
  return seen !== undefined && (position.writeSequence < seen.writeSequence || position.term < seen.term);
}

export function describeRollback(replica: ReplicaId, position: DiskPosition, seen: DiskPosition): string {
  return (
    `the storage of replica ${replica} is at ${describePosition(position)}, but its peers have seen ` +
    `${describePosition(seen)}: its directory was replaced by an older copy; ` +
    'remove the replica from the cluster and let the host join again'
  );
}

/** Formats a disk position. Leaves out an unknown term: only hellos carry the term, messages only the write sequence. */
function describePosition({ writeSequence, term }: DiskPosition): string {
  return term === 0 ? `write ${writeSequence}` : `write ${writeSequence} of term ${term}`;
}
