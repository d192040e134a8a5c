/**
 * Opens the files of a Raft database: LevelDB's own and the fence file beside them. First verifies LevelDB's tables,
 * because a damaged table can abort the process. Tells damage apart from other errors, such as a lock or a full disk.
 */
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { Level } from 'level';
import { claimDirectory } from './directory.ts';
import { FenceFile } from './fence-file.ts';
import { isTableIntact, liveTables } from './level-integrity.ts';
import { StorageDamagedError } from './storage.ts';

export type Database = Level<Buffer, Buffer>;

export interface Files {
  readonly database: Database;
  readonly fence: FenceFile;
  /** Releases the directory. */
  readonly release: () => void;
}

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
    await checkTables(directory);
    const database = await openDatabase(directory, createIfMissing);
    try {
      await prepare(database);
      return { database, fence: await openFence(directory), release };
    } catch (e) {
      await database.close();
      throw e;
    }
  } catch (e) {
    release();
    throw e;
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
 */
async function checkTables(directory: string): Promise<void> {
  const current = await readFile(join(directory, 'CURRENT'), 'utf8').catch(() => '');
  const manifest = await readFile(join(directory, current.trimEnd())).catch(() => Buffer.alloc(0));
  for (const number of liveTables(manifest)) {
    const name = `${String(number).padStart(6, '0')}.ldb`;
    const bytes = await readFile(join(directory, name)).catch(() => null);
    if (bytes !== null && !isTableIntact(bytes)) {
      throw new StorageDamagedError(
        `the Raft database ${directory} is damaged: its table ${name} is incomplete or corrupt`,
      );
    }
  }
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
    return new Error(`the Raft database ${directory} is in use by another process; stop that one first`, {
      cause,
    });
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
