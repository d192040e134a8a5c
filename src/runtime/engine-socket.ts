/**
 * Finds the socket of this host's Docker or Podman, and tells without connecting whether it runs. A connection could
 * start a stopped Docker, because systemd keeps listening at its socket. A living process is not proof enough either: an
 * engine that is stopping closes its API first, and then waits for its containers.
 */
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, realpathSync } from 'node:fs';
import { stat } from 'node:fs/promises';
import { connect } from 'node:net';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { readFileBounded } from '../lib/atomic-file.ts';
import { DockerUnit } from './docker-unit.ts';
import type { RuntimeName } from './names.ts';
import type { Runtime } from './runtime.ts';
import { runtimeOf } from './runtimes.ts';

export interface EngineSocket {
  readonly path: string;
  /** Whether it is another socket than that of docker.service by default. No pid file is required then. */
  readonly isNamed: boolean;
  /** Set for the socket of podman.socket. Only a connection tells the runtime of other sockets. */
  readonly runtime?: RuntimeName;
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
const PODMAN_SOCKET = '/run/podman/podman.sock';
/** The files that show a runtime to be installed while it has no socket. */
const DOCKER_PROGRAMS = [
  '/usr/bin/dockerd',
  '/usr/sbin/dockerd',
  '/usr/local/bin/dockerd',
  '/snap/bin/docker',
];
const PODMAN_PROGRAM = '/usr/bin/podman';
const PID_BYTES_MAX = 16;
const SYSTEMCTL_TIMEOUT_MS = 5_000;

/**
 * The local socket that `DOCKER_HOST` names, or else Docker's default socket, or Podman's on a host that has Podman and no
 * Docker. `root` replaces the file system's root in tests.
 */
export function engineSocket(
  environment: Readonly<Record<string, string | undefined>>,
  root = '/',
): EngineSocket {
  const [, path] = /^unix:\/\/(?:\/var(?=\/run\/))?(\/.+)$/.exec(environment['DOCKER_HOST'] ?? '') ?? [];
  if (path === undefined ? hasOnlyPodman(root) : path === PODMAN_SOCKET)
    return { path: PODMAN_SOCKET, isNamed: true, runtime: 'Podman' };
  return { path: path ?? DEFAULT_SOCKET, isNamed: path !== undefined };
}

function hasOnlyPodman(root: string): boolean {
  const exists = (path: string): boolean => existsSync(join(root, path));
  if (![PODMAN_PROGRAM, PODMAN_SOCKET].some(exists) || DOCKER_PROGRAMS.some(exists)) return false;
  try {
    // The package podman-docker makes Docker's socket a link to Podman's.
    return realpathSync(join(root, DEFAULT_SOCKET)).endsWith(PODMAN_SOCKET);
  } catch {
    return true;
  }
}

/** Whether systemd runs this host, and the environment names the engine of docker.service. */
export function isStartedBySystemd(environment: Readonly<Record<string, string | undefined>>): boolean {
  return engineSocket(environment).path === DEFAULT_SOCKET && existsSync('/run/systemd/system');
}

/** The runtime that the environment names, if systemd runs this host and starts it by its usual unit; otherwise null. */
export function serviceRuntime(environment: Readonly<Record<string, string | undefined>>): Runtime | null {
  const socket = engineSocket(environment);
  const isUsual = [DEFAULT_SOCKET, PODMAN_SOCKET].includes(socket.path);
  return isUsual && existsSync('/run/systemd/system') ? runtimeOf(socket) : null;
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
  if (runtimeOf(socket).startsOnDemand) return (await isListening(socket.path)) ? 'running' : 'stopped';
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

/** Connects, and so may start a service. The file of a stopped socket unit stays, so it proves nothing. */
function isListening(path: string): Promise<boolean> {
  const socket = connect({ path });
  return once(socket, 'connect')
    .then(
      () => true,
      () => false,
    )
    .finally(() => socket.destroy());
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
