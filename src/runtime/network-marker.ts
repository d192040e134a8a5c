/** The file in the data directory that makes the agent recreate the Docker network `tsflannel`. */
import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { writeFileAtomic } from '../lib/atomic-file.ts';

export const MANAGED_NETWORK_FILE = 'managed-network';
const TEXT = 'While this file exists, the agent recreates the Docker network tsflannel after a prune.\n';

export async function markManagedNetwork(path: string, isWanted: boolean): Promise<void> {
  if (isWanted === existsSync(path)) return;
  await (isWanted ? writeFileAtomic(path, TEXT, { mode: 0o600 }) : rm(path, { force: true }));
}
