/**
 * Slows down systemd's restarts of an agent whose data directory is marked as rolled back or copied. The restarts are
 * still needed: each one reports the mark to the voters, and the first one after a repair starts the agent.
 *
 * A unit has one `RestartSec` for all exits, so a drop-in in /run raises it while the mark exists. A sleep in the
 * unit would keep the unit's start job open, and Docker waits for that job.
 */
import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { writeFileAtomic } from '../../lib/files/atomic-file.ts';

const FILE = '/run/systemd/system/tsflannel.service.d/marked.conf';
const TEXT = `# Written by tsflannel while its data directory is marked; "tsflannel status" says why. It removes this file itself.
[Service]
RestartSec=30
`;

export function hasRestartPause(): boolean {
  return existsSync(FILE);
}

/** Writes or removes the drop-in, which takes effect with the next reload of systemd. */
export async function writeRestartPause(isPaused: boolean): Promise<void> {
  if (isPaused) await writeFileAtomic(FILE, TEXT, { mode: 0o644, parentMode: 0o755 });
  else await rm(FILE, { force: true });
}
