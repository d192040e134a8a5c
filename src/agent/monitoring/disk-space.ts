/** Reads the space on a file system, for a report that must not hang or fail with the disk. */
import { statfs } from 'node:fs/promises';
import { deadline, untilAborted } from '../../lib/async/deadline.ts';

const WAIT_MS = 1_000;

export interface DiskSpace {
  readonly freeBytes: number;
  readonly sizeBytes: number;
}

/** The reads under way, one for each path, because each that hangs takes a thread from the pool that Raft needs. */
const reads = new Map<string, Promise<DiskSpace | null>>();

/** The free and total space at a path; null if the file system does not respond, or has no size, like a tmpfs without a limit. */
export async function readDiskSpace(path: string): Promise<DiskSpace | null> {
  const reading = reads.get(path) ?? read(path).finally(() => reads.delete(path));
  reads.set(path, reading);
  return (await untilAborted(reading, deadline(WAIT_MS))) ?? null;
}

async function read(path: string): Promise<DiskSpace | null> {
  const found = await statfs(path).catch(() => null);
  if (found === null || found.blocks === 0) return null;
  return { freeBytes: found.bavail * found.bsize, sizeBytes: found.blocks * found.bsize };
}
