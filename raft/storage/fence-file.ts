/**
 * The file that holds the fence of a database (fence.ts). Decides when the file is synced: at once for a new term or
 * vote, which must never be forgotten, otherwise after some writes or some time.
 */
import { type FileHandle, open, rename } from 'node:fs/promises';
import { dirname } from 'node:path';
import { FENCE_SYNC_MS, FENCE_SYNC_WRITES } from '../limits.ts';
import { syncDirectory } from './directory.ts';
import { encodeSlot, FENCE_BYTES, type Fence, type FenceSlot, nextSlot, slotOffset } from './fence.ts';

export class FenceFile {
  readonly #handle: FileHandle;
  /** Called when a background sync fails, since no caller awaits that sync. */
  onSyncFailed: (cause: unknown) => void = () => {};
  #newest: FenceSlot | null = null;
  /** Counts of fence writes: all writes, those covered by a started sync, and those covered by a finished sync. */
  #written = 0;
  #syncing = 0;
  #synced = 0;
  #timer: NodeJS.Timeout | null = null;

  private constructor(handle: FileHandle) {
    this.#handle = handle;
  }

  /** Creates the file in one step: a crash leaves a complete file or none. */
  static async create(path: string, fence: Fence): Promise<void> {
    const bytes = Buffer.alloc(FENCE_BYTES);
    const number = 0;
    encodeSlot({ number, fence }).copy(bytes, slotOffset(number));
    const unfinished = `${path}.new`;
    const handle = await open(unfinished, 'w', 0o600);
    try {
      await handle.writeFile(bytes);
      await handle.sync();
    } finally {
      await handle.close();
    }
    await rename(unfinished, path);
    await syncDirectory(dirname(path));
  }

  static async open(path: string): Promise<FenceFile> {
    const handle = await open(path, 'r+');
    // A killed process may have left writes that are not on the disk yet.
    await handle.datasync();
    return new FenceFile(handle);
  }

  /** Returns the content of the file without interpreting it. */
  async read(): Promise<Buffer> {
    const bytes = Buffer.alloc(FENCE_BYTES);
    const { bytesRead } = await this.#handle.read(bytes, 0, bytes.length, 0);
    return bytes.subarray(0, bytesRead);
  }

  /** Tells this object which slot of the file is the newest, so that the next write gets a higher slot number. */
  continueFrom(newest: FenceSlot): void {
    this.#newest = newest;
  }

  /**
   * Writes the fence. When this resolves, the fence survives a crash of the process; if it has a new term or vote, it
   * also survives a power cut. One call at a time.
   */
  async record(fence: Fence): Promise<void> {
    const before = this.#newest;
    const number = nextSlot(before?.number ?? 0, this.#synced === this.#written);
    this.#newest = { number, fence };
    const bytes = encodeSlot(this.#newest);
    // The write is asynchronous, because on a stalled disk even a write to the page cache can block.
    const { bytesWritten } = await this.#handle.write(bytes, 0, bytes.length, slotOffset(number));
    if (bytesWritten !== bytes.length) throw new Error('the fence file was only partly written');
    this.#written += 1;
    const isPromise = fence.term !== before?.fence.term || fence.vote !== before.fence.vote;
    if (isPromise || this.#written - this.#syncing >= FENCE_SYNC_WRITES) await this.sync();
    else this.#timer ??= setTimeout(() => this.#syncLater(), FENCE_SYNC_MS).unref();
  }

  async sync(): Promise<void> {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    if (this.#syncing === this.#written) return;
    const covered = this.#written;
    this.#syncing = covered;
    await this.#handle.datasync();
    this.#synced = Math.max(this.#synced, covered);
  }

  #syncLater(): void {
    this.sync().catch((cause: unknown) => this.onSyncFailed(cause));
  }

  /** Closes the file without a sync. */
  async close(): Promise<void> {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    await this.#handle.close();
  }
}
