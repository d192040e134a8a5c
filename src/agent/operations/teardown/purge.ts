/**
 * Deletes the data directory for `down --purge`. Only files with our names are deleted, because `--data-dir` may be
 * mistyped, or name a directory that holds other things as well.
 */

import { rm, rmdir } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { IDENTITY_FILE } from '../../../cluster/certificates/identity.ts';
import { CLUSTER_FILE, EPOCH_FILE, removeClusterFile } from '../../../cluster/cluster-file.ts';
import { shortList } from '../../../lib/errors.ts';
import { finalName } from '../../../lib/files/atomic-file.ts';
import { entriesOf } from '../../../lib/files/directory.ts';
import type { TeardownResult } from '../../control/local-api.ts';
import { BACKUP_FILE, DISCARDED_FILE, dataFiles, LOCK_FILE } from '../../membership/data-directory.ts';

/**
 * Deletes our files in the data directory. `wasUsed` is false if nothing shows that tsflannel has ever used the
 * directory. Entries named `raft` or `ca.key` may then belong to another program, so only the lock file is deleted.
 */
export async function purgeDataDirectory(dataDir: string, wasUsed: boolean): Promise<TeardownResult> {
  if (wasUsed) {
    const { backups, ...files } = dataFiles(dataDir);
    const names = [CLUSTER_FILE, ...Object.values(files).map((path) => basename(path))];
    // The membership is deleted first, so that an interrupted purge leaves no member without its data.
    await removeClusterFile(dataDir);
    await removeEntries(backups, (name) => BACKUP_FILE.test(name) || DISCARDED_FILE.test(name));
    await removeEntries(dataDir, (name) => names.includes(name) || EPOCH_FILE.test(name));
  }
  // The identity is deleted last, so that an interrupted purge can be repeated.
  const left = await removeEntries(dataDir, (name) => name === IDENTITY_FILE || name === LOCK_FILE);
  // Do not report an unused directory as removed, because it held only this command's own lock file.
  if (left.length === 0) return { removed: wasUsed ? [dataDir] : [], stays: [] };
  return {
    removed: wasUsed ? [`tsflannel's files in ${dataDir}`] : [],
    stays: [
      `Kept ${dataDir}, which contains unknown files: ${shortList(left)}. Move those that you need, and delete the others.`,
    ],
  };
}

/**
 * Removes the entries of a directory that `isOurs` accepts, and the directory itself if it is then empty. Resolves with
 * the names that are left.
 */
async function removeEntries(
  directory: string,
  isOurs: (name: string) => boolean,
): Promise<readonly string[]> {
  const left: string[] = [];
  for (const name of await entriesOf(directory)) {
    if (isOurs(finalName(name))) await rm(join(directory, name), { recursive: true, force: true });
    else left.push(name);
  }
  // Some directories cannot be removed and stay empty: a mount point, such as a container's volume, or a symlink.
  if (left.length === 0) await rmdir(directory).catch(ignoreUnremovable);
  return left;
}

function ignoreUnremovable(error: NodeJS.ErrnoException): void {
  if (!['ENOENT', 'ENOTDIR', 'EBUSY', 'EROFS'].includes(error.code ?? '')) throw error;
}
