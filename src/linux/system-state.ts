/** Asks systemd whether this host is shutting down. */
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { promisify } from 'node:util';

const TIMEOUT_MS = 1_000;

/** False without systemd, and if it does not respond in time. */
export async function isShuttingDown(): Promise<boolean> {
  if (!existsSync('/run/systemd/system')) return false;
  try {
    const query = ['show', '--property=SystemState', '--value'];
    const { stdout } = await promisify(execFile)('systemctl', query, { timeout: TIMEOUT_MS });
    return stdout.trim() === 'stopping';
  } catch {
    return false;
  }
}
