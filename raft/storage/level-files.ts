/**
 * Opens the files of a Raft database: LevelDB's own, and the fence file, which records the latest write so that lost
 * writes can be detected. First verifies LevelDB's tables, because a damaged table can abort the process. Tells
 * damage apart from other errors, such as a lock or a full disk.
 */
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { Level } from 'level';
import { claimDirectory } from './directory.ts';
import { FenceFile } from './fence-file.ts';
import { isTableIntact, liveTables } from './level-integrity.ts';
import { OriginalFiles } from './original-files.ts';
import { StorageDamagedError } from './storage.ts';

export type Database = Level<Buffer, Buffer>;

export interface Files {
  readonly database: Database;
  readonly fence: FenceFile;
  /**
   * The database's files as they were before it was opened. The caller discards them once the database is verified,
   * or else restores them.
   */
  readonly originals: OriginalFiles;
  /** Releases the directory. */
  readonly release: () => void;
}

/** Another process has the database open. */
class LockedError extends Error {}

/** The name of the fence file in LevelDB's directory. LevelDB ignores files whose names it does not know. */
const FENCE_FILE = 'fence';

export function fencePath(directory: string): string {
  return join(directory, FENCE_FILE);
}

/** Opens the database and its fence. `prepare` runs after the database was opened and before the fence is. */
export async function openFiles(
  directory: string,
  createIfMissing: boolean,
  prepare: (database: Database) => Promise<void>,
): Promise<Files> {
  const release = await claimDirectory(directory).catch((e) => Promise.reject(openError(directory, e)));
  try {
    const originals = await keepOriginals(directory);
    let database: Database | undefined;
    try {
      database = await openDatabase(directory, createIfMissing);
      await checkLogsWereRead(directory);
      await prepare(database);
      return { database, fence: await openFence(directory), originals, release };
    } catch (e) {
      await database?.close();
      const undone = e instanceof LockedError ? originals.discard() : restoreOriginals(directory, originals);
      await undone.catch(() => {}); // the next start tries again
      throw e;
    }
  } catch (e) {
    release();
    throw e;
  }
}

/**
 * Verifies LevelDB's tables and preserves the present files (original-files.ts). First restores any files
 * that an interrupted start has preserved.
 */
async function keepOriginals(directory: string): Promise<OriginalFiles> {
  try {
    const originals = new OriginalFiles(directory, await readFence(directory));
    await restoreOriginals(directory, originals);
    await originals.keep(await checkTables(directory));
    return originals;
  } catch (cause) {
    if (cause instanceof StorageDamagedError || cause instanceof LockedError) throw cause;
    throw new Error(`cannot open the Raft database ${directory}: ${detail(cause)}`, { cause });
  }
}

/** The content of the fence file; empty if there is none. */
async function readFence(directory: string): Promise<Buffer> {
  return await readFile(fencePath(directory)).catch((error: NodeJS.ErrnoException) =>
    error.code === 'ENOENT' ? Buffer.alloc(0) : Promise.reject(error),
  );
}

/** Restores any files preserved from before the database was opened. Throws if another process may have it open. */
export async function restoreOriginals(directory: string, originals: OriginalFiles): Promise<void> {
  if (!(await originals.areKept())) return;
  // Test LevelDB's lock without opening the database: these options make the open fail right after it has taken the
  // lock.
  await new Level(directory, { createIfMissing: false, errorIfExists: true }).open().catch((cause) => {
    const error = openError(directory, cause);
    if (!/create_if_missing|error_if_exists/.test(error.message)) throw error;
  });
  await originals.restore();
}

/**
 * Throws StorageDamagedError if LevelDB skipped a write-ahead log that it could not read, which it reports only in its
 * file LOG. The fence may not reveal that loss, because after a power cut it lacks the newest writes itself. If LOG
 * cannot be read either, the fence is the only check.
 */
async function checkLogsWereRead(directory: string): Promise<void> {
  const messages = await readFile(join(directory, 'LOG'), 'utf8').catch(() => '');
  const failure = /ignoring error.*IO error: (.*)/i.exec(messages)?.[1];
  if (failure !== undefined) {
    throw new StorageDamagedError(`the Raft database ${directory} cannot be read: ${failure}`);
  }
}

async function openFence(directory: string): Promise<FenceFile> {
  try {
    return await FenceFile.open(fencePath(directory));
  } catch (e) {
    throw openError(directory, e);
  }
}

/**
 * Verifies the checksums of LevelDB's tables, because LevelDB does not, and a damaged index would abort the process.
 * Only reads, since another process may be using the database. Missing files are left for LevelDB to report.
 * Returns the names of the tables in use.
 */
async function checkTables(directory: string): Promise<ReadonlySet<string>> {
  const current = await readFile(join(directory, 'CURRENT'), 'utf8').catch(() => '');
  const manifest = await readFile(join(directory, current.trimEnd())).catch(() => Buffer.alloc(0));
  const names = [...liveTables(manifest)].map((number) => `${String(number).padStart(6, '0')}.ldb`);
  for (const name of names) {
    const bytes = await readFile(join(directory, name)).catch(() => null);
    if (bytes !== null && !isTableIntact(bytes)) {
      throw new StorageDamagedError(
        `the Raft database ${directory} is damaged: its table ${name} is incomplete or corrupt`,
      );
    }
  }
  return new Set(names);
}

async function openDatabase(directory: string, createIfMissing: boolean): Promise<Database> {
  const database = new Level<Buffer, Buffer>(directory, {
    keyEncoding: 'buffer',
    valueEncoding: 'buffer',
    compression: false,
    // A large write buffer, because small level-0 files would pile up and make LevelDB throttle writes.
    writeBufferSize: 16 << 20,
    createIfMissing,
  });
  try {
    await database.open();
  } catch (e) {
    throw openError(directory, e);
  }
  return database;
}

/** Classifies a failed open: missing or unreadable files mean damage; a lock, a permission or a full disk does not. */
function openError(directory: string, error: unknown): Error {
  const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
  const code = cause instanceof Error && 'code' in cause ? cause.code : undefined;
  if (code === 'LEVEL_LOCKED') {
    return new LockedError(
      `the Raft database ${directory} is in use by another process; stop that one first`,
      {
        cause,
      },
    );
  }
  if (code === 'LEVEL_CORRUPTION' || /does not exist|no such file|missing files/i.test(detail(cause))) {
    return new StorageDamagedError(`the Raft database ${directory} cannot be opened: ${detail(cause)}`, {
      cause,
    });
  }
  return new Error(`cannot open the Raft database ${directory}: ${detail(cause)}`, { cause });
}

export function detail(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
