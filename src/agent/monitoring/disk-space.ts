/** Reads the free space on a file system, without hanging or throwing if the disk does not respond or has failed. */
import { statfs } from 'node:fs/promises';
import { deadline, untilAborted } from '../../lib/async/deadline.ts';

const WAIT_MS = 1_000;

export interface DiskSpace {
  readonly freeBytes: number;
  readonly sizeBytes: number;
}

/**
 * The pending statfs calls. Callers share one call per path, because each call that hangs blocks a thread of
 * libuv's pool, which Raft needs too.
 */
const reads = new Map<string, Promise<DiskSpace | null>>();

/** The free and total space at a path; null if the file system does not respond, or has no size, like a tmpfs without a limit. */
export async function readDiskSpace(path: string): Promise<DiskSpace | null> {
  const reading = reads.getOrInsertComputed(path, () => read(path).finally(() => reads.delete(path)));
  return (await untilAborted(reading, deadline(WAIT_MS))) ?? null;
}

async function read(path: string): Promise<DiskSpace | null> {
  const found = await statfs(path).catch(() => null);
  if (found === null || found.blocks === 0) return null;
  return { freeBytes: found.bavail * found.bsize, sizeBytes: found.blocks * found.bsize };
}
