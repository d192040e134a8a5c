/**
 * Translates between batches and the records of the database: which records a batch puts and deletes, and what the
 * database holds afterwards. Does no I/O, so the simulator uses the same format as LevelDB. It assumes that every
 * staged write succeeds; after a failed write the object must not be used any more.
 *
 *   const layout = Layout.create(identity, []);                  // for a new database, or
 *   const layout = Layout.of(verifyDatabase(name, records, fence, identity));
 *   for (const [key, value] of layout.stageSnapshot(snapshot)) …  // any writes, durable before the batch
 *   const state = layout.stage(batch, sink);                     // one atomic write
 *   encodeSlot({ number: ++number, fence: { ...fence, ...state } })  // to slotOffset(number), once that is durable
 */
import {
  assert,
  type EntryId,
  type LogIndex,
  type Snapshot,
  type Term,
  toLogIndex,
  ZERO_ENTRY,
} from '../core/types.ts';
import { SNAPSHOT_FORMAT_BYTES_MAX } from '../limits.ts';
import { type DurableState, durableStateOf } from './fence.ts';
import {
  type ChainLink,
  chunkCount,
  chunkGeneration,
  chunkKey,
  encodeIdentity,
  encodeLogRecord,
  encodeSeen,
  encodeSnapshotRecord,
  encodeState,
  IDENTITY_KEY,
  isClusterId,
  logKey,
  SEEN_KEY,
  SNAPSHOT_CHUNK_BYTES,
  SNAPSHOT_KEY,
  STATE_KEY,
  type StateRecord,
  type StorageIdentity,
  startOfChain,
} from './records.ts';
import type { PeerPositions, PersistBatch } from './storage.ts';
import type { DatabaseContents, RawRecord, StoredSnapshot } from './verification.ts';
import { planWrite, type StoredLog, type WritePlan } from './write-plan.ts';

/** Receives the records of one atomic write, for example a chained batch of LevelDB. */
export interface RecordSink {
  put(key: Buffer, value: Buffer): unknown;
  del(key: Buffer): unknown;
}

/** A snapshot whose chunks are on the disk, but which the snapshot record (SNAPSHOT_KEY) does not point to yet. */
interface StagedSnapshot extends StoredSnapshot {
  readonly last: EntryId;
  readonly digest: Uint8Array;
}

export class Layout implements StoredLog {
  /** The identity that the first batch must write; null afterwards. */
  #unwritten: StorageIdentity | null;
  #base: ChainLink;
  /** The term, index and chained checksum of each stored entry after `base`. */
  readonly #links: ChainLink[];
  #writeSequence: number;
  #snapshotIndex: LogIndex;
  #stored: StoredSnapshot;
  #seenSequence: number;
  /** Staged snapshots. There can be several, when one waits for its batch while the next is staged. */
  #staged: StagedSnapshot[] = [];
  /** Keys of unused chunks, deleted with the next batch. */
  #garbage: Buffer[];
  /** The generation number for the chunk keys of the next snapshot, higher than any that was used before. */
  #nextGeneration: number;

  /** The layout of a new, empty database. `orphans` are the keys of snapshot chunks left by an interrupted creation. */
  static create(identity: StorageIdentity, orphans: readonly Buffer[]): Layout {
    assert(isClusterId(identity.cluster), `cluster id out of range: ${identity.cluster}`);
    return new Layout(identity, { ...NOTHING, orphans });
  }

  static of(contents: DatabaseContents): Layout {
    return new Layout(null, contents);
  }

  private constructor(unwritten: StorageIdentity | null, contents: InitialContents) {
    const { state, links, stored, seen, orphans } = contents;
    this.#unwritten = unwritten;
    this.#base = state.base;
    this.#links = [...links];
    this.#writeSequence = state.writeSequence;
    this.#snapshotIndex = state.snapshotIndex;
    this.#stored = stored;
    this.#seenSequence = seen.sequence;
    this.#garbage = [...orphans];
    const generations = orphans.map((key) => chunkGeneration(key) ?? 0);
    this.#nextGeneration = Math.max(stored.generation, ...generations) + 1;
  }

  get base(): EntryId {
    return this.#base;
  }

  get last(): EntryId {
    return this.#end;
  }

  termAt(index: LogIndex): Term {
    const link = index === this.#base.index ? this.#base : this.#links[index - this.#base.index - 1];
    assert(link !== undefined, `no entry ${index} is stored`);
    return link.term;
  }

  /**
   * Yields the records of the snapshot's data. They may be written in any number of writes, but all must be durable
   * before `stage` gets the snapshot. Yields nothing if the snapshot is staged already.
   */
  *stageSnapshot(snapshot: Snapshot): Generator<RawRecord, void> {
    const { meta, data, digest } = snapshot;
    assert(data.length <= SNAPSHOT_FORMAT_BYTES_MAX, `a snapshot of ${data.length} bytes is too large`);
    if (this.#staged.some((staged) => isOf(staged, snapshot))) return;
    const generation = this.#nextGeneration++;
    const chunks = chunkCount(data.length);
    for (let n = 0; n < chunks; n++) {
      const chunk = data.subarray(n * SNAPSHOT_CHUNK_BYTES, (n + 1) * SNAPSHOT_CHUNK_BYTES);
      yield [chunkKey(generation, n), Buffer.from(chunk.buffer, chunk.byteOffset, chunk.byteLength)];
    }
    this.#staged.push({ generation, chunks, last: meta.last, digest });
  }

  /**
   * Puts and deletes the records that `batch` changes. Returns what the database holds once the write is durable; the
   * fence file (fence.ts) must record this before any answer is sent. Throws an InvariantError, before anything reaches
   * `to`, if the batch contradicts the log.
   */
  stage(batch: PersistBatch, to: RecordSink): DurableState {
    const plan = planWrite(this, batch, this.#snapshotIndex);
    if (this.#unwritten !== null) to.put(IDENTITY_KEY, encodeIdentity(this.#unwritten));
    this.#unwritten = null;
    this.#stageLog(plan, to);
    if (batch.snapshot !== null) this.#adopt(batch.snapshot, to);
    for (const key of this.#garbage) to.del(key);
    this.#garbage = [];
    this.#writeSequence++;
    const state: StateRecord = {
      hardState: batch.hardState,
      writeSequence: this.#writeSequence,
      base: this.#base,
      last: this.#end,
      snapshotIndex: this.#snapshotIndex,
    };
    to.put(STATE_KEY, encodeState(state));
    return durableStateOf(state);
  }

  /**
   * Saves the peers' disk positions in a write of their own. Returns the count of such saves, which the fence records.
   */
  remember(seen: PeerPositions, to: RecordSink): number {
    this.#seenSequence++;
    to.put(SEEN_KEY, encodeSeen({ sequence: this.#seenSequence, seen }));
    return this.#seenSequence;
  }

  get #end(): ChainLink {
    return this.#links.at(-1) ?? this.#base;
  }

  #stageLog(plan: WritePlan, to: RecordSink): void {
    const first = this.#base.index + 1;
    const last = this.#end.index;
    for (let i = first; i <= Math.min(plan.base.index, last); i++) to.del(logKey(toLogIndex(i)));
    for (let i = Math.max(plan.base.index, plan.keepTo) + 1; i <= last; i++) to.del(logKey(toLogIndex(i)));
    this.#keep(plan);
    for (const entry of plan.puts) {
      const { bytes, link } = encodeLogRecord(this.#end, entry);
      to.put(logKey(entry.index), bytes);
      this.#links.push(link);
    }
  }

  /** Drops the `#links` of the entries that the plan deletes, at both ends of the log. */
  #keep(plan: WritePlan): void {
    const before = this.#base.index;
    this.#links.length = Math.max(0, plan.keepTo - before);
    if (plan.base.index === before) return;
    const known = this.#links[plan.base.index - before - 1];
    this.#links.splice(0, plan.base.index - before);
    this.#base = known?.term === plan.base.term ? known : startOfChain(plan.base);
  }

  /** Replaces the stored snapshot by the staged one. */
  #adopt(snapshot: Snapshot, to: RecordSink): void {
    const { meta, data, digest } = snapshot;
    const staged = this.#staged.find((each) => isOf(each, snapshot));
    assert(staged !== undefined, 'a snapshot is staged before it is written');
    const { generation, chunks } = staged;
    to.put(SNAPSHOT_KEY, encodeSnapshotRecord({ ...meta, generation, length: data.length, sha256: digest }));
    this.#discard(this.#stored);
    this.#stored = { generation, chunks };
    this.#snapshotIndex = meta.last.index;
    // Older staged snapshots will never be used: snapshots only move forward.
    for (const each of this.#staged) {
      if (each !== staged && each.last.index <= meta.last.index) this.#discard(each);
    }
    this.#staged = this.#staged.filter(({ last }) => last.index > meta.last.index);
  }

  #discard({ generation, chunks }: StoredSnapshot): void {
    for (let n = 0; n < chunks; n++) this.#garbage.push(chunkKey(generation, n));
  }
}

type InitialContents = Pick<DatabaseContents, 'links' | 'stored' | 'orphans'> & {
  readonly seen: Pick<DatabaseContents['seen'], 'sequence'>;
  readonly state: Pick<DatabaseContents['state'], 'base' | 'writeSequence' | 'snapshotIndex'>;
};

const NOTHING: InitialContents = {
  state: { base: startOfChain(ZERO_ENTRY), writeSequence: 0, snapshotIndex: ZERO_ENTRY.index },
  links: [],
  stored: { generation: 0, chunks: 0 },
  seen: { sequence: 0 },
  orphans: [],
};

function isOf(staged: StagedSnapshot, { meta, digest }: Snapshot): boolean {
  const { last } = staged;
  return (
    last.index === meta.last.index &&
    last.term === meta.last.term &&
    Buffer.compare(staged.digest, digest) === 0
  );
}
