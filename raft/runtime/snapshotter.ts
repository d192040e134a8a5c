/**
 * Decides when to take a snapshot, and makes it without blocking the event loop: the state machine yields one piece per
 * turn of the loop, and messages and writes continue in between.
 */
import { createHash, hash } from 'node:crypto';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { entryBytes } from '../core/log.ts';
import type { Entry, Snapshot, SnapshotMeta } from '../core/types.ts';
import {
  SNAPSHOT_BYTES,
  SNAPSHOT_ENTRIES,
  SNAPSHOT_FORMAT_BYTES_MAX,
  SNAPSHOT_LOG_RATIO,
} from '../limits.ts';
import { copyBytes } from '../storage/bytes.ts';

/**
 * Thresholds for a snapshot. A snapshot is due once `entries` entries or `bytes` bytes were applied since the last
 * snapshot, and the applied bytes are at least `logRatio` times the state's size. If the state may have reached its
 * size limit, `bytes` alone is enough.
 */
export interface SnapshotOptions {
  readonly entries: number;
  readonly bytes: number;
  readonly logRatio: number;
}

const DEFAULTS: SnapshotOptions = {
  entries: SNAPSHOT_ENTRIES,
  bytes: SNAPSHOT_BYTES,
  logRatio: SNAPSHOT_LOG_RATIO,
};

/**
 * Decides when a snapshot is due. Counts the entries applied since the last snapshot, and also their bytes, because the
 * log is held in memory. Remembers the size of the state, which can only be measured by taking a snapshot.
 */
export class SnapshotPolicy {
  readonly #options: SnapshotOptions;
  #entries = 0;
  #bytes = 0;
  /** The size of the state at the last snapshot. */
  stateBytes = 0;

  constructor(options: Partial<SnapshotOptions> = {}) {
    this.#options = { ...DEFAULTS, ...options };
    for (const [name, value] of Object.entries(this.#options)) {
      if (!(value >= 0))
        throw new RangeError(`snapshot option ${name} must be a number of at least 0, not ${value}`);
    }
  }

  applied(entry: Entry): void {
    this.#entries += 1;
    this.#bytes += entryBytes(entry);
  }

  /** True if a snapshot is due. A state that may have reached `stateBytesMax` needs a snapshot to measure its size. */
  isDue(stateBytesMax: number): boolean {
    const { entries, bytes, logRatio } = this.#options;
    const mayBeFull = this.#bytes >= bytes && this.stateBytes + this.#bytes >= stateBytesMax;
    const isWorthIt = this.#bytes >= logRatio * this.stateBytes;
    return mayBeFull || (isWorthIt && (this.#entries >= entries || this.#bytes >= bytes));
  }

  /** True if entries were applied since the last snapshot, so that the size of the state may have changed. */
  get hasApplied(): boolean {
    return this.#entries > 0;
  }

  /** Starts counting again: a snapshot of everything applied so far was started or installed. */
  reset(): void {
    this.#entries = 0;
    this.#bytes = 0;
  }
}

/** SHA-256 in the form that the core expects. */
export function sha256(data: Uint8Array): Uint8Array {
  return hash('sha256', data, 'buffer');
}

/**
 * Creates a snapshot from the state machine's pieces. Returns null if `isCancelled` becomes true meanwhile, or if the
 * state is larger than any snapshot can be.
 */
export async function makeSnapshot(
  meta: SnapshotMeta,
  pieces: Iterable<Uint8Array>,
  isCancelled: () => boolean,
): Promise<Snapshot | null> {
  const hash = createHash('sha256');
  const parts: Uint8Array[] = [];
  let bytes = 0;
  for (const piece of pieces) {
    hash.update(piece);
    // The state machine may reuse the memory of a piece for the next one.
    parts.push(copyBytes(piece));
    bytes += piece.length;
    await nextTurn();
    if (isCancelled() || bytes > SNAPSHOT_FORMAT_BYTES_MAX) return null;
  }
  return { meta, data: Buffer.concat(parts), digest: hash.digest() };
}
