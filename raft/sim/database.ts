/**
 * The content of a simulated disk, in the format of the real database and its fence file (a separate record of the
 * latest write; storage/fence.ts), and the faults that change it. Loading must either return what was written or report
 * the damage.
 *
 * Faults are injected only where the format promises to detect them. Raft does not survive losses that nobody can
 * detect.
 */
import type { InitialState } from '../core/bootstrap.ts';
import type { ReplicaId, Snapshot } from '../core/types.ts';
import { FENCE_SYNC_WRITES } from '../limits.ts';
import {
  durableStateOf,
  emptyFence,
  encodeSlot,
  FENCE_BYTES,
  type Fence,
  nextSlot,
  slotOffset,
} from '../storage/fence.ts';
import { Layout, type RecordSink } from '../storage/layout.ts';
import type { DiskPosition, PeerPositions, PersistBatch, Recovered } from '../storage/storage.ts';
import { type RawRecord, verifyDatabase } from '../storage/verification.ts';
import type { Random } from './random.ts';

/** How many of the newest writes a fault may undo. */
const UNDO_WRITES = 8;

/** The keys that a write changed, with their previous values. */
type Undo = readonly [key: string, before: Buffer | undefined][];

/** A copy of the whole disk, like a backup or a snapshot of a virtual machine. */
export interface DatabaseImage {
  readonly records: ReadonlyMap<string, Buffer>;
  readonly fence: Buffer;
  readonly position: DiskPosition;
}

export class SimulatedDatabase {
  readonly #identity: { readonly cluster: string; readonly replica: ReplicaId };
  #records = new Map<string, Buffer>();
  #undo: Undo[] = [];
  #layout: Layout;
  #fence: Fence;
  /** The fence file as it survives a process crash (all writes), and as it survives a power cut (only synced writes). */
  #fenceFile: Buffer = Buffer.alloc(FENCE_BYTES);
  #syncedFenceFile: Buffer = Buffer.alloc(FENCE_BYTES);
  #slot = 0;
  #unsyncedSlots = 0;
  /** True after a power cut, until the next write. The fence may then lack the newest writes. */
  #wasCut = false;

  constructor(replica: ReplicaId, initial: InitialState) {
    this.#identity = { cluster: 'simulated', replica };
    this.#layout = Layout.create(this.#identity, []);
    this.#fence = emptyFence(replica);
    encodeSlot({ number: this.#slot, fence: this.#fence }).copy(this.#fenceFile, slotOffset(this.#slot));
    this.#fenceFile.copy(this.#syncedFenceFile);
    const { hardState, snapshot, entries } = initial;
    this.commit({ hardState, snapshot, entries, compactTo: null, truncateFrom: null });
  }

  /** The position that the fence records as durable. */
  get position(): DiskPosition {
    return this.#fence;
  }

  /** Writes the data of the snapshot, the batch, and the fence, in this order. */
  commit(batch: PersistBatch): void {
    if (batch.snapshot !== null) this.#stage(batch.snapshot);
    this.#recordFence(this.#write((to) => this.#layout.stage(batch, to)));
  }

  remember(seen: PeerPositions): void {
    this.#recordFence({ seenSequence: this.#write((to) => this.#layout.remember(seen, to)) });
  }

  /** Verifies everything as a starting process does. Throws StorageDamagedError. */
  load(): Recovered {
    const contents = verifyDatabase('here', this.#sorted(), this.#fenceFile, this.#identity);
    this.#layout = Layout.of(contents);
    const { state, snapshot, entries, seen } = contents;
    this.#fence = contents.fence.fence;
    this.#slot = contents.fence.number;
    this.#syncFence();
    this.#recordFence({ ...durableStateOf(state), seenSequence: seen.sequence });
    return { hardState: state.hardState, snapshot, entries, seen: seen.seen };
  }

  /** Drops what was not synced. Only the fence is written without a sync. */
  cutPower(): void {
    this.#syncedFenceFile.copy(this.#fenceFile);
    this.#wasCut = true;
  }

  /** Simulates a torn write: stores only the first chunk of a snapshot and, after a power cut, garbles a fence slot. */
  tear(batch: PersistBatch, random: Random): void {
    const [chunk] = batch.snapshot === null ? [] : this.#layout.stageSnapshot(batch.snapshot);
    if (chunk !== undefined) this.#write((to) => to.put(...chunk));
    if (!this.#wasCut) return;
    const start = slotOffset(this.#nextSlot);
    this.#fenceFile.fill(random.uint32(), start, start + random.integer(1, 60));
  }

  /**
   * Drops the newest synced writes, as if LevelDB's log file had lost its end. The fence still records them, which
   * reveals the loss. Does nothing after a power cut: the fence may then lack them too, and only the peers could tell.
   */
  loseTail(random: Random): boolean {
    if (this.#wasCut) return false;
    const lost = this.#undo.splice(Math.max(0, this.#undo.length - random.integer(1, UNDO_WRITES)));
    for (const [key, before] of lost.reverse().flat()) {
      if (before === undefined) this.#records.delete(key);
      else this.#records.set(key, before);
    }
    return lost.length > 0;
  }

  /** Flips one bit in the key or the value of one record. */
  flipBit(random: Random): boolean {
    const [key, value] = random.pick([...this.#records]) ?? [];
    if (key === undefined || value === undefined) return false;
    if (value.length > 0 && random.chance(0.9)) {
      this.#records.set(key, flipped(value, random));
    } else {
      this.#records.delete(key);
      this.#records.set(flipped(Buffer.from(key, 'latin1'), random).toString('latin1'), value);
    }
    return true;
  }

  image(): DatabaseImage {
    return {
      records: new Map(this.#records),
      fence: Buffer.from(this.#fenceFile),
      position: this.#fence,
    };
  }

  /** Restores a copy of the whole directory, fence included. Only the peers can detect this. */
  rollBack({ records, fence }: DatabaseImage): void {
    this.#records = new Map(records);
    this.#fenceFile = Buffer.from(fence);
    this.#syncedFenceFile = Buffer.from(fence);
    this.#undo = [];
  }

  #stage(snapshot: Snapshot): void {
    for (const [key, value] of this.#layout.stageSnapshot(snapshot)) {
      this.#write((to) => to.put(key, value));
    }
  }

  #write<T>(fill: (to: RecordSink) => T): T {
    const undo: [string, Buffer | undefined][] = [];
    const result = fill({
      put: (key, value) => {
        const name = key.toString('latin1');
        undo.unshift([name, this.#records.get(name)]);
        this.#records.set(name, value);
      },
      del: (key) => {
        const name = key.toString('latin1');
        undo.unshift([name, this.#records.get(name)]);
        this.#records.delete(name);
      },
    });
    this.#undo.push(undo);
    if (this.#undo.length > UNDO_WRITES) this.#undo.shift();
    return result;
  }

  /** Syncs the fence record to disk as FenceFile does: at once for a new term or vote, otherwise periodically. */
  #recordFence(change: Partial<Fence>): void {
    const before = this.#fence;
    this.#fence = { ...before, ...change };
    this.#slot = this.#nextSlot;
    encodeSlot({ number: this.#slot, fence: this.#fence }).copy(this.#fenceFile, slotOffset(this.#slot));
    this.#unsyncedSlots += 1;
    this.#wasCut = false;
    const isPromise = this.#fence.term !== before.term || this.#fence.vote !== before.vote;
    if (isPromise || this.#unsyncedSlots >= FENCE_SYNC_WRITES) this.#syncFence();
  }

  get #nextSlot(): number {
    return nextSlot(this.#slot, this.#unsyncedSlots === 0);
  }

  #syncFence(): void {
    this.#fenceFile.copy(this.#syncedFenceFile);
    this.#unsyncedSlots = 0;
  }

  #sorted(): RawRecord[] {
    return [...this.#records]
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(([key, value]) => [Buffer.from(key, 'latin1'), value]);
  }
}

function flipped(bytes: Buffer, random: Random): Buffer {
  const copy = Buffer.from(bytes);
  const at = random.integer(0, copy.length - 1);
  copy.writeUInt8((copy[at] ?? 0) ^ (1 << random.integer(0, 7)), at);
  return copy;
}
