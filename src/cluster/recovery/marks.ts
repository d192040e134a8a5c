/**
 * Markers on disk that keep an agent from starting on a data directory that was rolled back or copied. Without them, a
 * service manager would keep restarting the agent until the check happens to pass, as when a clone's original reboots.
 */
import { join } from 'node:path';
import { readFileBounded, writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { loadClusterFile, type Membership, type Rollback } from '../cluster-file.ts';

/** The file that marks a copy. A rollback is marked in cluster.json. */
export const COPY_MARK_FILE = 'copied';
const BYTES_MAX = 256;

export type Mark = { readonly kind: 'copy' } | { readonly kind: 'rollback'; readonly rollback: Rollback };

export async function readMark(dataDir: string, membership: Membership): Promise<Mark | null> {
  const bytes = await readFileBounded(join(dataDir, COPY_MARK_FILE), BYTES_MAX);
  if (bytes !== undefined && Buffer.from(bytes).toString() === copyMarkOf(membership))
    return { kind: 'copy' };
  return membership.rolledBack === undefined ? null : { kind: 'rollback', rollback: membership.rolledBack };
}

/** Whether the data directory is marked as rolled back or copied; false also if its files cannot be read. */
export async function isMarked(dataDir: string): Promise<boolean> {
  const file = await loadClusterFile(dataDir).catch(() => null);
  return file?.state === 'member' && (await readMark(dataDir, file).catch(() => null)) !== null;
}

export async function markAsCopy(dataDir: string, membership: Membership): Promise<void> {
  await writeFileAtomic(join(dataDir, COPY_MARK_FILE), copyMarkOf(membership), { mode: 0o600 });
}

/**
 * The content of the file that marks a copy. It names the replica, so that the mark does not apply after
 * `recover` or a join of a newer epoch.
 */
function copyMarkOf({ epoch, replicaId }: Membership): string {
  return `epoch ${epoch} replica ${replicaId}\n`;
}
