/** Tells whether files or directories have changed since they were read, at a small part of the cost of reading them. */
import { statSync } from 'node:fs';

/** Timestamps are coarse, so a file that is newer than this may change again and keep its stamp. */
const SETTLE_MS = 2_000;

export class FileStamps {
  readonly #stamps = new Map<string, string | null>();

  /** To be called before the path is read. It need not exist. */
  add(path: string): void {
    if (!this.#stamps.has(path)) this.#stamps.set(path, stampOf(path));
  }

  /** Also false if a path is too new or unreadable, so that its stamp proves nothing. */
  areUnchanged(): boolean {
    return [...this.#stamps].every(([path, stamp]) => stamp !== null && stamp === stampOf(path));
  }
}

/** Null if the metadata cannot be relied on. */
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
