/** Database directories: exclusive use within this process, and syncing of directory entries. */
import { open, realpath } from 'node:fs/promises';

const claimed = new Set<string>();

/**
 * Reserves an existing directory within this process and returns a function that releases it. LevelDB's own lock is
 * safe only against other processes: LevelDB refuses a second open in the same process, but in doing so closes the lock
 * file, which drops the lock of the first open.
 */
export async function claimDirectory(directory: string): Promise<() => void> {
  const path = await realpath(directory);
  if (claimed.has(path)) {
    throw new Error('it is already open in this process; close it first');
  }
  claimed.add(path);
  return () => claimed.delete(path);
}

/**
 * Syncs a directory, because a new or renamed file is durable only after its directory is synced. Does nothing on
 * Windows, which cannot sync directories; its file system journals such changes.
 */
export async function syncDirectory(directory: string): Promise<void> {
  if (process.platform === 'win32') return;
  const handle = await open(directory, 'r');
  try {
    await handle.sync();
  } finally {
    await handle.close();
  }
}
