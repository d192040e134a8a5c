/**
 * Reads files that other programs of this host have written. A file that is missing, too large or unreadable gives null
 * and no error, because an unknown setting is no reason to warn. Tests use another root than `/`.
 */
import { readFileSync } from 'node:fs';
import { lstat, readdir, readFile, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { isSystemError } from '../lib/errors.ts';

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
    return orNull(async () => {
      const full = join(this.#root, path);
      // Files in procfs and sysfs do not report their real size, but are short enough to need no limit.
      return (await stat(full)).size > FILE_BYTES_MAX ? null : await readFile(full, 'utf8');
    });
  }

  /** The value of a sysctl such as `net/ipv4/ip_forward`. Reads synchronously, because the kernel answers from memory. */
  sysctl(key: string): Promise<string | null> {
    return orNull(async () => readFileSync(join(this.#root, 'proc/sys', key), 'utf8').trim());
  }

  /** The sorted names in a directory; empty if there is none. */
  async names(directory: string): Promise<readonly string[]> {
    const names = await orNull(() => readdir(join(this.#root, directory)));
    return (names ?? []).sort().slice(0, NAMES_MAX);
  }

  /** Whether there is a file or link. A link may lead nowhere. */
  async exists(path: string): Promise<boolean> {
    return (await orNull(() => lstat(join(this.#root, path)))) !== null;
  }

  /**
   * Identifies the network namespace of a process by the inode of `/proc/PID/net/dev`, which differs between
   * namespaces. Reading `/proc/PID/ns/net` would need CAP_SYS_PTRACE, which the agent's service does not have.
   */
  async networkNamespace(process: string): Promise<number | null> {
    return orNull(async () => (await stat(join(this.#root, 'proc', process, 'net/dev'))).ino);
  }
}

/** Turns a system error into null. */
async function orNull<T>(read: () => Promise<T | null>): Promise<T | null> {
  try {
    return await read();
  } catch (error) {
    if (isSystemError(error)) return null;
    throw error;
  }
}
