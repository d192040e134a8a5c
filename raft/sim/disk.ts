/**
 * The disk of one replica. Writes take time and finish in order, and waiting ones are combined as in the runtime. A
 * crash completes the write in progress, tears it or loses it, and the replica never learns which.
 *
 * Durable data is kept twice: in `storage`, which the checker uses, and in a database in the real format, which a
 * starting process reads. Both must agree, or the database must report damage.
 */
import { isDeepStrictEqual } from 'node:util';
import { needsWrite, type Persist } from '../core/effects.ts';
import type { Configuration, Entry, ReplicaId } from '../core/types.ts';
import { type Group, takeGroup } from '../runtime/group-commit.ts';
import type { MemoryStorage } from '../storage/memory-storage.ts';
import {
  type DiskPosition,
  type PeerPositions,
  type Recovered,
  StorageDamagedError,
} from '../storage/storage.ts';
import { NO_POSITION } from '../transport/rollback-detection.ts';
import { type DatabaseImage, SimulatedDatabase } from './database.ts';
import type { Random } from './random.ts';
import { check, NOBODY } from './safety-ledger.ts';
import type { Timeline } from './timeline.ts';

export interface DiskParameters {
  /** Whether to keep a database in the real on-disk format as well. This takes about a fifth of a run's time. */
  readonly hasDatabase: boolean;
  readonly writeMsMin: number;
  readonly writeMsMax: number;
  /** The probability that a write takes `stallMs`. */
  readonly stallProbability: number;
  readonly stallMs: number;
}

interface Write {
  readonly persist: Persist;
  readonly done: () => void;
}

/** What a crash did to the write in progress. */
export type CrashEffect = 'write-lost' | 'write-torn' | 'write-unconfirmed' | 'nothing';

export interface DiskParts {
  readonly timeline: Timeline;
  readonly random: Random;
  readonly parameters: DiskParameters;
  /** Called with the batches that a write made durable. */
  readonly durable: (batches: readonly Persist[]) => void;
}

export class SimulatedDisk {
  readonly storage: MemoryStorage;
  /** The database in the real format; null if this run has none. Then `storage` is loaded without verification. */
  readonly #database: SimulatedDatabase | null;
  readonly #parts: DiskParts;
  #queue: Write[] = [];
  #underWay: Group | null = null;
  /** An identity token, replaced at each crash, so that writes from before the crash have no effect. */
  #power = {};
  #lost = false;
  /** True while the disk completes no write and reports no error. */
  isHung = false;
  /** The time that each sync adds to a write. It outlasts crashes. */
  syncMs = 0;
  /** True if a fault has changed the disk since it was last read. */
  #broken = false;
  #image: DatabaseImage | null = null;
  #isRolledBack = false;

  constructor(id: ReplicaId, storage: MemoryStorage, parts: DiskParts) {
    this.storage = storage;
    this.#database = parts.parameters.hasDatabase ? new SimulatedDatabase(id, storage.recover()) : null;
    this.#parts = parts;
  }

  /** True if the disk is lost permanently. The checker still uses its content, because the replica had acknowledged it. */
  get lost(): boolean {
    return this.#lost;
  }

  /** False if the disk is lost or will be found damaged. */
  get isSound(): boolean {
    return !this.#lost && !this.#broken;
  }

  /** The disk's position: its write count and term. NO_POSITION without a database. */
  get position(): DiskPosition {
    return this.#database?.position ?? NO_POSITION;
  }

  /** The disk position at the time of the last `copy`; null if the disk was never copied. */
  get copied(): DiskPosition | null {
    return this.#image?.position ?? null;
  }

  get hasDatabase(): boolean {
    return this.#database !== null;
  }

  /**
   * True if the disk was replaced by its older copy. Later writes go to that copy and are not reported to the checker.
   */
  get isRolledBack(): boolean {
    return this.#isRolledBack;
  }

  /**
   * Loads the disk as a starting process does; returns null if the disk is found damaged. Checks that an intact disk
   * loads, and that the loaded data equals the written data.
   */
  load(): Recovered | null {
    const recovered = this.#read();
    if (recovered === null || this.#isRolledBack) return recovered;
    const expected = this.storage.recover();
    check(isSame(recovered, expected), 'a disk gives back what was written', () => {
      return `a disk gives back ${describe(recovered)} for ${describe(expected)}`;
    });
    this.#broken = false;
    return recovered;
  }

  /**
   * The configurations that a replica may act on after starting from this disk: the committed one and any uncommitted
   * ones.
   */
  configurations(): Configuration[] {
    const { hardState, snapshot, entries } = this.storage.recover();
    const logged = entries.filter((entry) => entry.kind === 'configuration');
    const settled = logged.findLast(({ index }) => index <= hardState.commit)?.configuration;
    const open = logged.filter(({ index }) => index > hardState.commit).map((entry) => entry.configuration);
    return [settled ?? snapshot?.meta.configuration ?? NOBODY, ...open];
  }

  write(persist: Persist, done: () => void): void {
    this.#queue.push({ persist, done });
    this.#startNext();
  }

  /** Ends a hang: the disk completes its writes again. */
  answer(): void {
    this.isHung = false;
    this.#startNext();
  }

  /** Saves the disk positions of the peers. Takes no time: this is rare, and nothing waits for it. */
  remember(seen: PeerPositions): void {
    this.#database?.remember(seen);
    if (!this.#isRolledBack) void this.storage.remember(seen);
  }

  /** Simulates a crash. `hasPower`: only the process ends. Without power, unsynced data is lost as well. */
  crash(hasPower: boolean): CrashEffect {
    const { random } = this.#parts;
    const group = this.#underWay;
    this.#forget();
    if (!hasPower) this.#database?.cutPower();
    if (group === null) return 'nothing';
    const effect = random.pick(['write-lost', 'write-torn', 'write-unconfirmed'] as const) ?? 'nothing';
    if (effect === 'write-torn') this.#database?.tear(group.batch, random);
    if (effect === 'write-unconfirmed') this.#commit(group);
    return effect;
  }

  lose(): void {
    this.#forget();
    this.#lost = true;
    this.storage.damage('the disk is gone');
  }

  /** Drops the newest synced writes. Returns false if there was nothing to lose. */
  loseTail(): boolean {
    return this.#break(this.#database?.loseTail(this.#parts.random) ?? false);
  }

  flipBit(): boolean {
    return this.#break(this.#database?.flipBit(this.#parts.random) ?? false);
  }

  #break(happened: boolean): boolean {
    if (happened) this.#broken = true;
    return happened;
  }

  /** Copies the whole disk. A newer copy replaces the older one. */
  copy(): void {
    this.#image = this.#database?.image() ?? null;
  }

  /** Replaces the disk by its copy. Returns false without a copy. Only the peers can detect the older copy. */
  rollBack(): boolean {
    if (this.#image === null || this.#database === null) return false;
    this.#database.rollBack(this.#image);
    this.#isRolledBack = true;
    this.#broken = true;
    return true;
  }

  #read(): Recovered | null {
    try {
      return this.#database?.load() ?? this.storage.recover();
    } catch (error) {
      if (!(error instanceof StorageDamagedError)) throw error;
      const { message } = error;
      check(this.#broken, 'a sound disk is believed', () => message);
      return null;
    }
  }

  #forget(): void {
    this.#queue = [];
    this.#underWay = null;
    this.#power = {};
  }

  #startNext(): void {
    const [first, ...others] = this.#queue.map(({ persist }) => persist);
    if (this.isHung || this.#underWay !== null || first === undefined) return;
    const group = takeGroup([first, ...others]);
    const writes = this.#queue.splice(0, group.members.length);
    const power = this.#power;
    const duration = needsWrite(
      group.batch,
      this.#isRolledBack ? group.batch.hardState : this.storage.hardState,
    )
      ? this.#duration() + this.#syncs(group) * this.syncMs
      : 0;
    this.#underWay = group;
    this.#parts.timeline.after(duration, () => {
      if (power !== this.#power) return;
      this.#commit(group);
      this.#underWay = null;
      for (const { done } of writes) done();
      this.#startNext();
    });
  }

  /**
   * The number of syncs that a write takes. A new term or vote is synced twice: in the database, and in the separate
   * file that records the latest write (storage/fence.ts).
   */
  #syncs({ batch }: Group): number {
    const { term, vote } = this.storage.hardState;
    return batch.hardState.term === term && batch.hardState.vote === vote ? 1 : 2;
  }

  #duration(): number {
    const { random, parameters } = this.#parts;
    const { writeMsMin, writeMsMax, stallProbability, stallMs } = parameters;
    return random.chance(stallProbability) ? stallMs : random.integer(writeMsMin, writeMsMax);
  }

  #commit({ batch, members }: Group): void {
    this.#database?.commit(batch);
    if (this.#isRolledBack) return;
    this.storage.commit(batch);
    this.#parts.durable(members);
  }
}

function isSame(a: Recovered, b: Recovered): boolean {
  return (
    isDeepStrictEqual(a.hardState, b.hardState) &&
    isDeepStrictEqual(a.snapshot?.meta, b.snapshot?.meta) &&
    Buffer.compare(a.snapshot?.data ?? NOTHING, b.snapshot?.data ?? NOTHING) === 0 &&
    isDeepStrictEqual([...a.seen], [...b.seen]) &&
    a.entries.length === b.entries.length &&
    a.entries.every((entry, i) => isSameEntry(entry, b.entries[i]))
  );
}

const NOTHING = new Uint8Array();

function isSameEntry(a: Entry, b: Entry | undefined): boolean {
  if (a.index !== b?.index || a.term !== b.term || a.kind !== b.kind) return false;
  if (a.kind === 'command' && b.kind === 'command') return Buffer.compare(a.payload, b.payload) === 0;
  return a.kind === 'noop' || isDeepStrictEqual(a, b);
}

function describe({ hardState, snapshot, entries }: Recovered): string {
  const last = entries.at(-1) ?? snapshot?.meta.last;
  return `${JSON.stringify(hardState)}, ${entries.length} entries up to ${last?.index} of term ${last?.term}`;
}
