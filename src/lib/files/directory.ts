/** Creates, lists and removes directories. */
import { chmod, mkdir, readdir, rmdir, stat } from 'node:fs/promises';
import { dirname, resolve } from 'node:path';
import { isSystemError } from '../errors.ts';

/**
 * Creates the directory and its missing parents with this mode, whatever the umask. Existing directories keep their
 * modes.
 */
export async function createDirectory(path: string, mode: number): Promise<void> {
  const innermost = resolve(path);
  const outermost = await mkdir(innermost, { recursive: true, mode });
  if (outermost === undefined) return;
  for (let created = innermost; created.startsWith(outermost); created = dirname(created)) {
    const found = await stat(created);
    // This only adds what the umask has removed, so an inherited set-group-ID bit stays.
    if ((found.mode & mode) !== mode) await chmod(created, found.mode | mode);
  }
}

/** The names in a directory; none if there is no such directory. */
export async function entriesOf(directory: string): Promise<readonly string[]> {
  return await readdir(directory).catch((error: unknown) => {
    if (isSystemError(error, 'ENOENT', 'ENOTDIR')) return [];
    throw error;
  });
}

export async function removeIfEmpty(directory: string): Promise<void> {
  await rmdir(directory).catch(() => undefined);
}
