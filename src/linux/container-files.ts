/** Reads a file that is mounted into a container, which may have replaced it with anything. */
import { constants } from 'node:fs';
import { lstat, open } from 'node:fs/promises';

export const CONTAINER_FILE_BYTES_MAX: number = 1 << 20;
/** The file may be replaced after it was checked, so opening must neither follow a link nor wait for a writer. */
const FLAGS: number = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK | constants.O_NOCTTY;

/** Null for a file that is missing, unreadable, too large, or no regular file. The text is not fit to be printed. */
export async function readContainerFile(path: string): Promise<string | null> {
  try {
    // Merely opening a device can have an effect.
    if (!(await lstat(path)).isFile()) return null;
    await using file = await open(path, FLAGS);
    const found = await file.stat();
    if (!found.isFile() || found.size > CONTAINER_FILE_BYTES_MAX) return null;
    const { buffer, bytesRead } = await file.read(Buffer.alloc(found.size), 0, found.size, 0);
    return buffer.toString('latin1', 0, bytesRead);
  } catch (error) {
    if (error instanceof Error && 'code' in error) return null;
    throw error;
  }
}
