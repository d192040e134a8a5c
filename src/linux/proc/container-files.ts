/** Reads a file that is mounted into a container, which may have replaced it with anything. */
import { constants } from 'node:fs';
import { lstat, open } from 'node:fs/promises';
import { isSystemError } from '../../lib/errors.ts';
import { type ContainerProcess, readProcessFile } from './container-sockets.ts';

export const CONTAINER_FILE_BYTES_MAX: number = 1 << 20;
/**
 * The flags for opening the file. It may be replaced after it was checked, so opening must neither follow a
 * link nor wait for a writer.
 */
const FLAGS: number = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK | constants.O_NOCTTY;

/**
 * The running reads, by path. A file has only one at a time, because a read from a dead network file system
 * holds one of the agent's few threads.
 */
const readsUnderWay = new Map<string, Promise<string | null>>();

/**
 * The text of a file, which is not safe to print. Null if the file is missing, unreadable, too large, or no
 * regular file.
 */
export function readContainerFile(path: string): Promise<string | null> {
  return readsUnderWay.getOrInsertComputed(path, () =>
    readRegularFile(path).finally(() => readsUnderWay.delete(path)),
  );
}

/**
 * The paths in a container at which it keeps a mounted file that the host has deleted, as an editor does when it saves
 * under the same name. Neither the host's file nor `docker cp` shows what the container reads there.
 */
export function outdatedMounts(container: ContainerProcess): readonly string[] {
  return parseOutdatedMounts(readProcessFile(container, 'mountinfo'));
}

/** Parses /proc/PID/mountinfo, where a later mount hides an earlier one at the same path. Pure. */
export function parseOutdatedMounts(mountinfo: string): readonly string[] {
  const sources = new Map<string, string>();
  for (const line of mountinfo.split('\n')) {
    const [, , , source = '', path = ''] = line.split(' ');
    sources.set(path, source);
  }
  return [...sources].filter(([, source]) => source.endsWith('//deleted')).map(([path]) => path);
}

async function readRegularFile(path: string): Promise<string | null> {
  try {
    // Merely opening a device can have an effect.
    if (!(await lstat(path)).isFile()) return null;
    await using file = await open(path, FLAGS);
    const found = await file.stat();
    if (!found.isFile() || found.size > CONTAINER_FILE_BYTES_MAX) return null;
    const { buffer, bytesRead } = await file.read(Buffer.alloc(found.size), 0, found.size, 0);
    return buffer.toString('latin1', 0, bytesRead);
  } catch (error) {
    if (isSystemError(error)) return null;
    throw error;
  }
}
