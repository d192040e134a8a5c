/** LevelDB databases whose files can be read, changed and opened again. */
import { existsSync } from 'node:fs';
import { mkdir, mkdtemp, readdir, readFile, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { EMPTY_STATE } from '../../../raft/core/bootstrap.ts';
import { toReplicaId } from '../../../raft/core/types.ts';
import { LevelStorage } from '../../../raft/storage/level.ts';
import type { StorageIdentity } from '../../../raft/storage/records.ts';
import { StorageDamagedError } from '../../../raft/storage/storage.ts';
import { textOf } from './storage-workload.ts';

/** A file system in memory if there is one. The tests make the damage themselves, so waiting for syncs would show nothing. */
const PARENT = existsSync('/dev/shm') ? '/dev/shm' : tmpdir();

export const identity: StorageIdentity = { cluster: 'c1', replica: toReplicaId(7) };

/** The files of a database directory. */
export type Files = ReadonlyMap<string, Buffer>;

export async function readFiles(directory: string): Promise<Files> {
  const names = await readdir(directory);
  return new Map(
    await Promise.all(names.map(async (name) => [name, await readFile(join(directory, name))] as const)),
  );
}

/** Throws unless the directory holds exactly these files. LevelDB's empty LOCK does not count. */
export async function requireUnchanged(directory: string, before: Files): Promise<void> {
  const after = await readFiles(directory);
  const names = new Set([...before.keys(), ...after.keys()]);
  names.delete('LOCK');
  const changed = [...names].filter((name) => !isDeepStrictEqual(before.get(name), after.get(name)));
  if (changed.length > 0) throw new Error(`a failed start has changed ${changed.join(', ')}`);
}

export function nameOf(files: Files, pattern: RegExp): string {
  const name = [...files.keys()].find((each) => pattern.test(each));
  if (name === undefined) throw new Error(`no file ${pattern}`);
  return name;
}

export class Databases implements AsyncDisposable {
  readonly #parent: string;
  #count = 0;

  private constructor(parent: string) {
    this.#parent = parent;
  }

  static async make(): Promise<Databases> {
    return new Databases(await mkdtemp(join(PARENT, 'raft-storage-')));
  }

  /** Returns an unused path. */
  path(): string {
    return join(this.#parent, String(this.#count++));
  }

  /**
   * Opens the files as a database, loads it and calls `use`. Returns the recovered state, or the damage that was
   * reported. Throws if a damaged database was changed.
   */
  async open(
    files: Files,
    use: (storage: LevelStorage) => Promise<void> = async () => {},
  ): Promise<string | StorageDamagedError> {
    return await this.#with(files, async (directory) => {
      try {
        await using storage = await LevelStorage.open(directory, identity);
        const text = textOf(await storage.load());
        await use(storage);
        return text;
      } catch (error) {
        if (!(error instanceof StorageDamagedError)) throw error;
        await requireUnchanged(directory, files);
        return error;
      }
    });
  }

  /** Creates a database in a directory that holds these files, and returns its state. */
  async create(files: Files): Promise<string> {
    return await this.#with(files, async (directory) => {
      await using storage = await LevelStorage.create(directory, identity, EMPTY_STATE);
      return textOf(await storage.load());
    });
  }

  async #with<T>(files: Files, use: (directory: string) => Promise<T>): Promise<T> {
    const directory = this.path();
    await mkdir(directory);
    try {
      await Promise.all([...files].map(([name, bytes]) => writeFile(join(directory, name), bytes)));
      return await use(directory);
    } finally {
      await rm(directory, { recursive: true });
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await rm(this.#parent, { recursive: true, force: true });
  }
}

/** Runs `work` for each item, `width` at a time, because opening a database mostly waits for the thread pool. */
export async function forEachAtOnce<T>(
  items: Iterable<T>,
  width: number,
  work: (item: T) => Promise<void>,
): Promise<void> {
  const queue = items[Symbol.iterator]();
  const worker = async (): Promise<void> => {
    for (let step = queue.next(); step.done !== true; step = queue.next()) await work(step.value);
  };
  await Promise.all(Array.from({ length: width }, worker));
}
