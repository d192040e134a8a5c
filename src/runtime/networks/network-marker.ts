/** Marker files in the data directory, by which the agent remembers that tsflannel has created networks in Docker. */
import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { writeFileAtomic } from '../../lib/files/atomic-file.ts';

export const MANAGED_NETWORK_FILE = 'managed-network';
const TEXTS = {
  managed: 'While this file exists, the agent recreates the Docker network tsflannel after a prune.\n',
  named: 'Docker may have networks that tsflannel created for "tsflannel network create".\n',
} as const;

export async function setMarker(kind: keyof typeof TEXTS, path: string, isWanted: boolean): Promise<void> {
  if (isWanted === existsSync(path)) return;
  await (isWanted ? writeFileAtomic(path, TEXTS[kind], { mode: 0o600 }) : rm(path, { force: true }));
}
