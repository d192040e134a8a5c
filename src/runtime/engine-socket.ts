/**
 * Finds the socket of this host's Docker engine, and tells without connecting whether the engine runs. A connection could
 * start a stopped engine, because systemd keeps listening at its socket. A living process is not proof enough either: an
 * engine that is stopping closes its API first, and then waits for its containers.
 */
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { stat } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { readFileBounded } from '../lib/atomic-file.ts';
import { DockerUnit } from './docker-unit.ts';

export interface EngineSocket {
  readonly path: string;
  /** Whether DOCKER_HOST names the socket. Such an engine may keep its pid file elsewhere, so none is required. */
  readonly isNamed: boolean;
}

/** Identifies one start of an engine. */
export interface EngineStart {
  /** Identifies the process in docker.pid; null if that process has ended or cannot be seen from here. */
  readonly process: string | null;
  /** Identifies the socket file. An engine without systemd makes a new one at each start; systemd keeps the same. */
  readonly socket: string;
}

/** The socket of the engine that the unit docker.service starts. */
export const DEFAULT_SOCKET = '/run/docker.sock';
const PID_BYTES_MAX = 16;
const SYSTEMCTL_TIMEOUT_MS = 5_000;

/** The socket that Docker's own clients would use. If `DOCKER_HOST` names a remote host, the default local socket. */
export function engineSocket(environment: Readonly<Record<string, string | undefined>>): EngineSocket {
  const [, path] = /^unix:\/\/(?:\/var(?=\/run\/))?(\/.+)$/.exec(environment['DOCKER_HOST'] ?? '') ?? [];
  return { path: path ?? DEFAULT_SOCKET, isNamed: path !== undefined };
}

/** Whether systemd runs this host, and the environment names the engine of docker.service. */
export function isStartedBySystemd(environment: Readonly<Record<string, string | undefined>>): boolean {
  return engineSocket(environment).path === DEFAULT_SOCKET && existsSync('/run/systemd/system');
}

/** Identifies the most recent start of the Docker engine, which may have exited since. Null if there was none. */
export async function lastStart({ path, isNamed }: EngineSocket): Promise<EngineStart | null> {
  // This runs twice a second while there is no engine, and the synchronous check is the cheapest.
  if (!existsSync(path)) return null;
  const pidFile = await pidFileOf(path);
  const [socket, written] = await Promise.all([socketIdentity(path), stat(pidFile).catch(() => null)]);
  if (socket === null || (written === null && !isNamed)) return null;
  const pid = await livingPid(pidFile);
  // The pid file's write time is included, because the pid alone may belong to another process by now.
  return { socket, process: pid === null ? null : `${pid} ${written?.mtimeMs}` };
}

export function isAnotherStart(found: EngineStart, known: EngineStart | null): boolean {
  return found.socket !== known?.socket || (found.process !== null && found.process !== known.process);
}

/** Whether an engine runs now and accepts connections. */
export async function isEngineRunning(socket: EngineSocket): Promise<boolean> {
  const start = await lastStart(socket);
  return start !== null && (await accepts(start)) === 'yes';
}

export type EngineCondition = 'running' | 'starting' | 'stopped' | 'missing';

/** Whether the engine runs, and if not, why. An engine whose start systemd has only queued counts as starting. */
export async function engineCondition(
  environment: Readonly<Record<string, string | undefined>>,
): Promise<EngineCondition> {
  const socket = engineSocket(environment);
  const start = await lastStart(socket);
  const hasProcess = (await livingPid(await pidFileOf(socket.path))) !== null;
  if (start !== null && (hasProcess || socket.isNamed) && (await accepts(start)) === 'yes') return 'running';
  if (isStartedBySystemd(environment)) {
    const query = ['show', '--property=LoadState,ActiveState,Job', 'docker.service'];
    const unit = await promisify(execFile)('systemctl', query, { timeout: SYSTEMCTL_TIMEOUT_MS }).then(
      ({ stdout }) => stdout,
      () => '',
    );
    const isQueued = /^ActiveState=inactive$/m.test(unit) && /^Job=[1-9]/m.test(unit);
    if (isQueued || /^ActiveState=activating$/m.test(unit)) return 'starting';
    if (/^LoadState=(loaded|masked)$/m.test(unit)) return 'stopped';
  }
  if (hasProcess) return 'starting';
  const isInstalled = (environment['PATH'] ?? '')
    .split(':')
    .some((path) => existsSync(join(path, 'dockerd')));
  return isInstalled || existsSync(socket.path) ? 'stopped' : 'missing';
}

/**
 * Whether this engine accepts connections. If systemd holds the socket, docker.service must be running, neither
 * starting nor stopping: a connection queued at that socket cannot be withdrawn, and restarts a stopped engine.
 */
export async function accepts({ socket }: EngineStart): Promise<'yes' | 'not yet' | 'no'> {
  const question = ['show', '--property=Listen,ActiveState', 'docker.socket', 'docker.service'];
  const answer = await promisify(execFile)('systemctl', question, { timeout: SYSTEMCTL_TIMEOUT_MS }).catch(
    () => null, // without systemd, Docker listens on its socket itself
  );
  const [listener = '', service = ''] = answer?.stdout.split('\n\n') ?? [];
  const paths = [...listener.matchAll(/^Listen\w*=(\S+)/gm)].map(([, path = '']) => path);
  const isHeldBySystemd =
    /=active$/m.test(listener) && (await Promise.all(paths.map(socketIdentity))).includes(socket);
  if (!isHeldBySystemd || /=(active|reloading)$/m.test(service)) return 'yes';
  return /=activating$/m.test(service) ? 'not yet' : 'no';
}

/** The path of docker.pid: beside the socket, unless daemon.json names another place. */
async function pidFileOf(path: string): Promise<string> {
  const configuration =
    path === DEFAULT_SOCKET ? await new DockerUnit().readDaemonJson().catch(() => '') : '';
  const [, configured] = /"pidfile"\s*:\s*"(\/[^"\\]+)"/.exec(configuration ?? '') ?? [];
  return configured ?? join(dirname(path), 'docker.pid');
}

/** Identifies a socket file, whichever path leads to it. Null if there is none. */
async function socketIdentity(path: string): Promise<string | null> {
  const file = await stat(path).catch(() => null);
  return file && `${file.dev} ${file.ino} ${file.birthtimeMs}`;
}

async function livingPid(pidFile: string): Promise<number | null> {
  const bytes = await readFileBounded(pidFile, PID_BYTES_MAX).catch(() => undefined);
  const [pid] = /^[1-9]\d{0,6}(?=\n?$)/.exec(Buffer.from(bytes ?? []).toString()) ?? [];
  return pid !== undefined && isAlive(Number(pid)) ? Number(pid) : null;
}

/** Whether a process exists, even one that we may not signal. Sends no signal. */
function isAlive(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return !(error instanceof Error && 'code' in error && error.code === 'ESRCH');
  }
}
