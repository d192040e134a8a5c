/** Tells whether files or directories have changed since they were read, at a small part of the cost of reading them. */
import { statSync } from 'node:fs';

/**
 * The age from which a file's stamp can be relied on. Timestamps are coarse, so a newer file may change again
 * and keep its stamp.
 */
const SETTLE_MS = 2_000;

export class FileStamps {
  readonly #stamps = new Map<string, string | null>();

  /** Records the present stamp of a path, which need not exist. To be called before the path is read. */
  add(path: string): void {
    if (!this.#stamps.has(path)) this.#stamps.set(path, stampOf(path));
  }

  /**
   * True if no path has changed since `add`. False also if a path is too new or unreadable, so that its stamp
   * proves nothing.
   */
  areUnchanged(): boolean {
    return [...this.#stamps].every(([path, stamp]) => stamp !== null && stamp === stampOf(path));
  }
}

/**
 * A path's stamp: its device, inode, size and change time as text. Null if the metadata cannot be relied on.
 */
function stampOf(path: string): string | null {
  try {
    const found = statSync(path, { throwIfNoEntry: false });
    if (found === undefined) return 'missing';
    const { dev, ino, size, ctimeMs } = found;
    return Math.abs(Date.now() - ctimeMs) < SETTLE_MS ? null : `${dev} ${ino} ${size} ${ctimeMs}`;
  } catch {
    return null;
  }
}
