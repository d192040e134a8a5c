/** The files agent.pid and agent.log in the run directory. */

import { copyFile, mkdir, readFile, stat, truncate, unlink, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { Worker } from '../worker.ts';
import { unwritable } from './output.ts';

const PID_FILE = 'agent.pid';
const LOG_BYTES_MAX = 8 << 20;
const LOG_CHECK_MS = 60_000;

/** Writes agent.pid, by which an agent that does not answer is found. Throws TsflannelError. */
export async function writePidFile(runDir: string): Promise<void> {
  await mkdir(runDir, { recursive: true, mode: 0o700 });
  const path = join(runDir, PID_FILE);
  await writeFile(path, `${process.pid}\n`).catch((error: unknown) => {
    throw unwritable(path, error);
  });
}

/** Removes agent.pid, unless another agent has written it since. */
export async function removePidFile(runDir: string): Promise<void> {
  if ((await storedPid(runDir)) === process.pid) await unlink(join(runDir, PID_FILE));
}

/** The process id in agent.pid; null when the file names no running agent. */
export async function agentPid(runDir: string): Promise<number | null> {
  const pid = await storedPid(runDir);
  return pid !== null && (await isAgent(pid)) ? pid : null;
}

/**
 * Whether this pid belongs to a running agent, judged by its command line, because pids are reused. A zombie has an
 * empty command line, and does not count.
 */
export async function isAgent(pid: number): Promise<boolean> {
  const commandLine = await readFile(`/proc/${pid}/cmdline`, 'utf8').catch(() => '');
  return commandLine.includes('tsflannel');
}

async function storedPid(runDir: string): Promise<number | null> {
  const text = await readFile(join(runDir, PID_FILE), 'utf8').catch(() => '');
  return /^[1-9]\d{0,9}\n?$/.test(text) ? Number(text) : null;
}

/** The log of an agent that `--detach` started. */
export function logFileIn(runDir: string): string {
  return join(runDir, 'agent.log');
}

/** Rotates the log from inside the agent, because the host's logrotate does not know the file. */
export function limitLogFile(path: string): AsyncDisposable {
  return new Worker({
    run: () => rotateLog(path, LOG_BYTES_MAX),
    intervalMs: LOG_CHECK_MS,
    retryMs: LOG_CHECK_MS,
    onError: () => undefined, // a log that cannot be rotated is no reason to end an agent
  });
}

/** Copies a log that is too long to `.1` and empties it. Its writers must have opened it for appending. */
export async function rotateLog(path: string, bytesMax: number): Promise<void> {
  if ((await stat(path)).size <= bytesMax) return;
  await copyFile(path, `${path}.1`);
  await truncate(path);
}
