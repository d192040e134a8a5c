/**
 * Backs up the files of a database until it is verified. While LevelDB opens, it converts its logs into a table and
 * deletes them, even if it has skipped parts that were damaged or could not be read. So the files are first
 * hard-linked into a subdirectory, and restored from there if the start fails.
 *
 * The subdirectory's name contains a digest of the fence file (fence.ts), which every successful start rewrites. So
 * the links of an interrupted start are used only if the database has not been used since, by any version.
 */
import { hash } from 'node:crypto';
import { copyFile, link, mkdir, open, readdir, rename, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { syncDirectory } from './directory.ts';

const PREFIX = 'originals-';
/** The name of the subdirectory while it is filled or deleted. */
const INCOMPLETE = `${PREFIX}incomplete`;
/** The files that LevelDB replaces or deletes. */
const LEVEL_FILE = /^(CURRENT|MANIFEST-\d+|\d+\.(log|ldb)|LOG|LOG\.old)$/;

export class OriginalFiles {
  readonly #directory: string;
  readonly #name: string;
  readonly #path: string;
  readonly #incomplete: string;

  /** `fence` is the content of the fence file before the database is opened. */
  constructor(directory: string, fence: Uint8Array) {
    this.#directory = directory;
    this.#name = PREFIX + hash('sha256', fence).slice(0, 16);
    this.#path = join(directory, this.#name);
    this.#incomplete = join(directory, INCOMPLETE);
  }

  async areKept(): Promise<boolean> {
    return (await readdir(this.#directory)).includes(this.#name);
  }

  /** Backs up the current files. `liveTables` names the tables that the manifest lists. */
  async keep(liveTables: ReadonlySet<string>): Promise<void> {
    await this.discard();
    const names = await levelFiles(this.#directory);
    if (names.length === 0) return;
    await mkdir(this.#incomplete);
    for (const name of names) {
      // Copy a table that the manifest does not list, instead of linking it: LevelDB may overwrite it in place, and
      // if the manifest was truncated, the table still holds needed data.
      const mayBeOverwritten = name.endsWith('.ldb') && !liveTables.has(name);
      const duplicate = mayBeOverwritten ? copyDurably : linkOrCopy;
      await duplicate(join(this.#directory, name), join(this.#incomplete, name));
    }
    await syncDirectory(this.#incomplete);
    // The rename needs no sync here: LevelDB syncs the database's directory before it deletes a file.
    await rename(this.#incomplete, this.#path);
  }

  /** Puts the kept files back, and deletes LevelDB's newer ones. The database must be closed. */
  async restore(): Promise<void> {
    const originals = await levelFiles(this.#path);
    // Restore CURRENT last. It selects the manifest and with it all other files, so the database is complete at every
    // step.
    for (const name of originals) if (name !== 'CURRENT') await this.#putBack(name);
    if (originals.includes('CURRENT')) await this.#putBack('CURRENT');
    for (const name of await levelFiles(this.#directory)) {
      if (!originals.includes(name)) await rm(join(this.#directory, name));
    }
    await syncDirectory(this.#directory);
    await this.discard();
  }

  /** Deletes the kept files, and those that earlier starts have left. */
  async discard(): Promise<void> {
    await rm(this.#incomplete, { recursive: true, force: true });
    for (const name of await readdir(this.#directory)) {
      if (!name.startsWith(PREFIX)) continue;
      await rename(join(this.#directory, name), this.#incomplete);
      await rm(this.#incomplete, { recursive: true });
    }
  }

  async #putBack(name: string): Promise<void> {
    const temporary = join(this.#path, 'restoring');
    await rm(temporary, { force: true });
    await linkOrCopy(join(this.#path, name), temporary);
    await rename(temporary, join(this.#directory, name));
  }
}

async function levelFiles(directory: string): Promise<string[]> {
  return (await readdir(directory)).filter((name) => LEVEL_FILE.test(name));
}

/** Creates a hard link, or a durable copy if that fails, because some file systems have no hard links. */
async function linkOrCopy(from: string, to: string): Promise<void> {
  await link(from, to).catch(() => copyDurably(from, to));
}

async function copyDurably(from: string, to: string): Promise<void> {
  await copyFile(from, to);
  const handle = await open(to, 'r+');
  try {
    await handle.datasync();
  } finally {
    await handle.close();
  }
}
