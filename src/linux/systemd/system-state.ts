/** Asks systemd whether this host is shutting down. */
import { existsSync } from 'node:fs';
import { runTool } from '../tools.ts';

const TIMEOUT_MS = 1_000;

/** Whether the host is shutting down. False without systemd, and if it does not respond in time. */
export async function isShuttingDown(): Promise<boolean> {
  if (!existsSync('/run/systemd/system')) return false;
  try {
    const query = ['show', '--property=SystemState', '--value'];
    const stdout = await runTool('systemctl', query, { timeoutMs: TIMEOUT_MS });
    return stdout.trim() === 'stopping';
  } catch {
    return false;
  }
}
