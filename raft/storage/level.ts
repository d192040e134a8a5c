/**
 * The Raft database in LevelDB: one directory, used by one replica at a time. This file makes writes durable; layout.ts
 * defines the records, verification.ts decides whether they can be trusted, and the core holds the log in memory.
 *
 * Each write is one LevelDB chained batch with `sync`, so it is atomic, and no unsynced write can survive a later
 * synced one. Truncated entries are deleted one by one in that batch, because LevelDB's `clear` is neither atomic nor
 * synced, so a crash could bring them back. The fence, a separate record of the latest write (fence.ts), is written
 * after the batch and before the write resolves. A database that fails verification is never repaired: `close` leaves
 * its files as `open` found them.
 */
import { existsSync } from 'node:fs';
import { mkdir, readFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import type { InitialState } from '../core/bootstrap.ts';
import { assert, InvariantError, type Snapshot } from '../core/types.ts';
import { syncDirectory } from './directory.ts';
import { decodeFence, durableStateOf, emptyFence, type Fence } from './fence.ts';
import { FenceFile } from './fence-file.ts';
import { Layout } from './layout.ts';
import { type Database, detail, type Files, fencePath, openFiles, restoreOriginals } from './level-files.ts';
import { chunkGeneration, type StorageIdentity } from './records.ts';
import {
  type DiskPosition,
  type PeerPositions,
  type PersistBatch,
  type RaftStorage,
  type Recovered,
  StorageDamagedError,
} from './storage.ts';
import { verifyDatabase } from './verification.ts';

export class LevelStorage implements RaftStorage {
  readonly #directory: string;
  readonly #identity: StorageIdentity;
  readonly #files: Files;
  /** The layout of the records; null until the database is loaded. */
  #layout: Layout | null = null;
  /** The current fence, which describes the durable state. */
  #fence: Fence;
  #writing = false;
  /** The queue of background writes (snapshot chunks, peers' disk positions), which run one at a time. Never rejects. */
  #background: Promise<void> = Promise.resolve();
  /** The last write that `#inTurn` has queued. Never rejects. */
  #lastTurn: Promise<void> = Promise.resolve();
  #failure: Error | null = null;
  #closing: Promise<void> | null = null;

  private constructor(directory: string, identity: StorageIdentity, files: Files) {
    this.#directory = directory;
    this.#identity = identity;
    this.#files = files;
    this.#fence = emptyFence(identity.replica);
    files.fence.onSyncFailed = (cause) => this.#fail(cause);
  }

  /** Creates the database of a new replica. Completes an interrupted creation, but refuses a database that holds data. */
  static async create(
    directory: string,
    identity: StorageIdentity,
    initial: InitialState,
  ): Promise<LevelStorage> {
    await mkdir(directory, { recursive: true });
    // Checked first, because LevelDB would overwrite the files of a database that has lost its file CURRENT.
    if (!existsSync(join(directory, 'CURRENT')) && (await hasFencedWrites(directory)))
      throw usedError(directory);
    const files = await openFiles(directory, true, async (database) => {
      if (await isUsed(database, directory)) throw usedError(directory);
      await FenceFile.create(fencePath(directory), emptyFence(identity.replica));
    });
    const storage = new LevelStorage(directory, identity, files);
    try {
      await files.originals.discard();
      storage.#layout = Layout.create(identity, await files.database.keys().all());
      const { hardState, snapshot, entries } = initial;
      const compactTo = snapshot?.meta.last.index ?? null;
      await storage.write({ hardState, snapshot, entries, compactTo, truncateFrom: null });
      await files.fence.sync();
      await syncDirectory(directory);
      await syncDirectory(dirname(directory));
      return storage;
    } catch (e) {
      await storage.close();
      throw e;
    }
  }

  /** Opens a database that `create` made. `load` must verify it before the first write. Throws StorageDamagedError. */
  static async open(directory: string, identity: StorageIdentity): Promise<LevelStorage> {
    return new LevelStorage(directory, identity, await openFiles(directory, false, async () => {}));
  }

  get position(): DiskPosition {
    return { writeSequence: this.#fence.writeSequence, term: this.#fence.term };
  }

  async load(): Promise<Recovered> {
    const { database, fence, originals } = this.#files;
    const records = await this.#read(() => database.iterator().all());
    const contents = verifyDatabase(this.#directory, records, await fence.read(), this.#identity);
    const { state, snapshot, entries, seen } = contents;
    this.#layout = Layout.of(contents);
    this.#fence = { replica: this.#identity.replica, ...durableStateOf(state), seenSequence: seen.sequence };
    // A crash may have left the fence behind the database. Bring it up to date before this data is acknowledged again.
    fence.continueFrom(contents.fence);
    await this.#durably(() => fence.record(this.#fence));
    await this.#durably(() => fence.sync());
    await this.#durably(() => originals.discard());
    return { hardState: state.hardState, snapshot, entries, seen: seen.seen };
  }

  async write(batch: PersistBatch): Promise<void> {
    assert(!this.#writing, 'another write is in progress');
    this.#writing = true;
    try {
      if (batch.snapshot !== null) await this.stageSnapshot(batch.snapshot);
      await this.#durably(async () => {
        const to = this.#files.database.batch();
        const durable = this.#loaded().stage(batch, to);
        await this.#commit(to, durable);
      });
    } finally {
      this.#writing = false;
    }
  }

  async stageSnapshot(snapshot: Snapshot): Promise<void> {
    await this.#inBackground(async () => {
      for (const [key, value] of this.#loaded().stageSnapshot(snapshot)) {
        await this.#inTurn(() => this.#files.database.put(key, value, { sync: true }));
      }
    });
  }

  async remember(seen: PeerPositions): Promise<void> {
    await this.#inBackground(() =>
      this.#durably(async () => {
        const to = this.#files.database.batch();
        const seenSequence = this.#loaded().remember(seen, to);
        await this.#commit(to, { seenSequence });
      }),
    );
  }

  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  async #close(): Promise<void> {
    this.#failure ??= new Error(`the Raft database ${this.#directory} is closed`);
    await this.#files.database.close();
    await this.#files.fence.close();
    // If this fails, the next start restores the files.
    if (this.#layout === null) await restoreOriginals(this.#directory, this.#files.originals).catch(() => {});
    this.#files.release();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  /** Writes a batch, and then the fence with these changes. */
  #commit(batch: ReturnType<Database['batch']>, changes: Partial<Fence>): Promise<void> {
    return this.#inTurn(async () => {
      await batch.write({ sync: true });
      this.#fence = { ...this.#fence, ...changes };
      await this.#files.fence.record(this.#fence);
    });
  }

  /** Runs one write at a time. LevelDB would queue them too, but each in a thread of Node's small pool. */
  #inTurn(work: () => Promise<void>): Promise<void> {
    const done = this.#lastTurn.then(() => this.#durably(work));
    this.#lastTurn = done.catch(() => {});
    return done;
  }

  async #inBackground(work: () => Promise<void>): Promise<void> {
    const done = this.#background.then(work);
    this.#background = done.catch(() => {});
    await done;
  }

  /**
   * Runs a write. After a failure no further write is attempted, because nobody knows what the failed one left on the
   * disk.
   */
  async #durably(work: () => Promise<void>): Promise<void> {
    if (this.#failure !== null) throw this.#failure;
    try {
      await work();
    } catch (cause) {
      throw this.#fail(cause);
    }
  }

  /**
   * Records a failure and fails all later writes: after a failed sync the next one may report success although data is
   * lost.
   */
  #fail(cause: unknown): Error {
    if (cause instanceof InvariantError) this.#failure ??= cause;
    this.#failure ??= new Error(
      `cannot write the Raft database ${this.#directory}: ${detail(cause)}; free or replace the disk and restart`,
      { cause },
    );
    return this.#failure;
  }

  #loaded(): Layout {
    assert(this.#layout !== null, 'load() must be called before the first write');
    return this.#layout;
  }

  async #read<T>(read: () => Promise<T>): Promise<T> {
    try {
      return await read();
    } catch (cause) {
      const sentence = `the Raft database ${this.#directory} cannot be read: ${detail(cause)}`;
      throw new StorageDamagedError(sentence, { cause });
    }
  }
}

/**
 * True if the database holds real data. An interrupted creation leaves only snapshot chunks and an empty fence, which
 * do not count.
 */
async function isUsed(database: Database, directory: string): Promise<boolean> {
  for await (const key of database.keys()) if (chunkGeneration(key) === null) return true;
  return await hasFencedWrites(directory);
}

function usedError(directory: string): Error {
  return new Error(`${directory} already holds a Raft database; open it instead of creating it`);
}

async function hasFencedWrites(directory: string): Promise<boolean> {
  const fence = await readFile(fencePath(directory)).catch(() => null);
  if (fence === null) return false;
  try {
    return decodeFence(fence).fence.writeSequence > 0;
  } catch {
    return true; // the file is created in one step, so it was complete once and is damaged now
  }
}
