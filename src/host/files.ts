/**
 * Reads files that other programs of this host have written. Bounded, and never an error: a file that is missing, too
 * large or unreadable is null, because what is not known is no reason to warn. Tests use another root than `/`.
 */
import { lstat, readdir, readFile, stat } from 'node:fs/promises';
import { join } from 'node:path';

/** The size limit of a file. The largest that are read hold firewall rules. */
const FILE_BYTES_MAX: number = 256 << 10;
/** The most names taken from one directory. The longest listing is that of the host's processes. */
const NAMES_MAX = 65_536;

export class HostFiles {
  readonly #root: string;

  constructor(root = '/') {
    this.#root = root;
  }

  async text(path: string): Promise<string | null> {
    return known(async () => {
      const full = join(this.#root, path);
      // Files of procfs and sysfs have size 0 and are short.
      return (await stat(full)).size > FILE_BYTES_MAX ? null : await readFile(full, 'utf8');
    });
  }

  /** The sorted names in a directory; empty if there is none. */
  async names(directory: string): Promise<readonly string[]> {
    const names = await known(() => readdir(join(this.#root, directory)));
    return (names ?? []).sort().slice(0, NAMES_MAX);
  }

  /** Whether there is a file or link. A link may lead nowhere. */
  async exists(path: string): Promise<boolean> {
    return (await known(() => lstat(join(this.#root, path)))) !== null;
  }

  /**
   * A number that is the same for processes in the same network namespace: the inode of a file that each namespace has
   * anew. `/proc/PID/ns/net` says the same only to CAP_SYS_PTRACE, which the agent's service does not have.
   */
  async networkNamespace(process: string): Promise<number | null> {
    return known(async () => (await stat(join(this.#root, 'proc', process, 'net/dev'))).ino);
  }
}

async function known<T>(read: () => Promise<T | null>): Promise<T | null> {
  try {
    return await read();
  } catch (error) {
    if (error instanceof Error && 'code' in error) return null;
    throw error;
  }
}
