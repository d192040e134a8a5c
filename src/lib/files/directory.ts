/** Creates directories whose mode does not depend on the umask. */
import { chmod, mkdir, stat } from 'node:fs/promises';
import { dirname, resolve } from 'node:path';

/** Creates the directory and its missing parents with this mode. Those that exist keep theirs. */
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
