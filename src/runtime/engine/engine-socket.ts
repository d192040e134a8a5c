/**
 * Finds the socket of this host's Docker or Podman, and tells without connecting whether it runs. A connection could
 * start a stopped Docker, because systemd keeps listening at its socket. A living process is not proof enough either: an
 * engine that is stopping closes its API first, and then waits for its containers.
 */
import type { ExecFileException } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, lstatSync, realpathSync } from 'node:fs';
import { readlink, stat } from 'node:fs/promises';
import { connect } from 'node:net';
import { dirname, join } from 'node:path';
import { isSystemError } from '../../lib/errors.ts';
import { readFileBounded } from '../../lib/files/atomic-file.ts';
import { findTool, runTool } from '../../linux/tools.ts';
import type { RuntimeName } from '../names.ts';
import type { Runtime } from '../runtime.ts';
import { runtimeOf } from '../runtimes.ts';
import { DockerUnit } from '../startup/docker-unit.ts';
import { DOCKERD_PROGRAMS, SNAP_PID_FILE, usesSnap } from '../startup/snap.ts';

export interface EngineSocket {
  readonly path: string;
  /** Set for the socket of podman.socket. The runtime behind any other socket is known only after connecting. */
  readonly runtime?: RuntimeName;
  /** Set if Ubuntu's Docker snap serves the default socket. */
  readonly isSnap?: true;
}

/** Identifies one start of an engine. */
export interface EngineStart {
  /** Identifies the run of docker.service, or else the process in docker.pid; null if neither can be seen from here. */
  readonly process: string | null;
  /** Identifies the socket file. An engine without systemd makes a new one at each start; systemd keeps the same. */
  readonly socket: string;
}

/** The socket of the engine that the unit docker.service starts. */
export const DEFAULT_SOCKET = '/run/docker.sock';
const PODMAN_SOCKET = '/run/podman/podman.sock';
/** The programs that show that a runtime is installed, even while it has no socket. */
const DOCKER_PROGRAMS = [...DOCKERD_PROGRAMS, '/snap/bin/docker'];
const PODMAN_PROGRAM = '/usr/bin/podman';
/** systemd's symlink to the id of docker.service's current run. It exists from the start until the unit has stopped. */
const INVOCATION_LINK = '/run/systemd/units/invocation:docker.service';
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
    return { path: PODMAN_SOCKET, runtime: 'Podman' };
  if (path !== undefined && path !== DEFAULT_SOCKET) return { path };
  return { path: DEFAULT_SOCKET, ...(usesSnap(root) && { isSnap: true }) };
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

/** Whether systemd runs this host, and the environment names Docker's default socket. */
export function isStartedBySystemd(environment: Readonly<Record<string, string | undefined>>): boolean {
  return engineSocket(environment).path === DEFAULT_SOCKET && existsSync('/run/systemd/system');
}

/** The runtime that the environment names, if systemd runs this host and starts it by its usual unit; otherwise null. */
export function serviceRuntime(environment: Readonly<Record<string, string | undefined>>): Runtime | null {
  const socket = engineSocket(environment);
  const isUsual = [DEFAULT_SOCKET, PODMAN_SOCKET].includes(socket.path);
  return isUsual && existsSync('/run/systemd/system') ? runtimeOf(socket) : null;
}

/**
 * Identifies the most recent start of the Docker engine, which may have exited since. Null if there is no socket. A pid
 * file is not required, because dockerd's command line can put it anywhere.
 */
export async function lastStart(engine: EngineSocket): Promise<EngineStart | null> {
  // This runs twice a second while there is no engine, and the synchronous check is the cheapest.
  const socket = existsSync(engine.path) ? await socketIdentity(engine.path) : null;
  if (socket === null) return null;
  const invocation =
    engine.path === DEFAULT_SOCKET ? await readlink(INVOCATION_LINK).catch(() => null) : null;
  return { socket, process: invocation ?? (await processIdentity(engine)) };
}

/** Whether systemd or a pid file in a usual place tells of a running Docker, whatever its socket. */
export function seemsStarted(root: string): boolean {
  if (['/run/docker.pid', SNAP_PID_FILE].some((path) => existsSync(join(root, path)))) return true;
  try {
    return lstatSync(join(root, INVOCATION_LINK)).isSymbolicLink();
  } catch {
    return false;
  }
}

export function isAnotherStart(found: EngineStart, known: EngineStart | null): boolean {
  return found.socket !== known?.socket || (found.process !== null && found.process !== known.process);
}

/**
 * Whether the runtime seems to run, so that connecting cannot start it. A connection may still be refused, because
 * a killed runtime leaves its socket file behind.
 */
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
  const { startsOnDemand, bootUnit } = runtimeOf(socket);
  if (startsOnDemand) return (await isListening(socket.path)) ? 'running' : 'stopped';
  if ((await isEngineRunning(socket)) && (await isListening(socket.path))) return 'running';
  if (isStartedBySystemd(environment)) {
    const query = ['show', '--property=LoadState,ActiveState,Job', bootUnit];
    const unit = await runTool('systemctl', query, { timeoutMs: SYSTEMCTL_TIMEOUT_MS }).catch(() => '');
    const isQueued = /^ActiveState=inactive$/m.test(unit) && /^Job=[1-9]/m.test(unit);
    if (isQueued || /^ActiveState=activating$/m.test(unit)) return 'starting';
    // The snap's unit is active before its dockerd listens.
    if (socket.isSnap && /^ActiveState=active$/m.test(unit)) return 'starting';
    if (/^LoadState=(loaded|masked)$/m.test(unit)) return 'stopped';
  }
  if ((await processIdentity(socket)) !== null) return 'starting';
  return installedRuntime(environment) === null ? 'missing' : 'stopped';
}

/** The runtime that this host has, running or not; null if it has none. Looks only at files. */
export function installedRuntime(environment: Readonly<Record<string, string | undefined>>): Runtime | null {
  const socket = engineSocket(environment);
  const hasProgram = findTool('dockerd', environment['PATH'] ?? '') !== null;
  const isInstalled = hasProgram || socket.isSnap || socket.runtime !== undefined || existsSync(socket.path);
  return isInstalled ? runtimeOf(socket) : null;
}

/**
 * Whether this engine accepts connections. If systemd holds the socket, docker.service must be running, neither
 * starting nor stopping: a connection queued at that socket cannot be withdrawn, and restarts a stopped engine.
 */
export async function accepts({ socket, process }: EngineStart): Promise<'yes' | 'not yet' | 'no'> {
  const question = ['show', '--property=Listen,ActiveState', 'docker.socket', 'docker.service'];
  const answer = await runTool('systemctl', question, { timeoutMs: SYSTEMCTL_TIMEOUT_MS }).catch(
    // A timeout gives null. Any other failure is taken to mean no systemd, so Docker listens on its socket itself.
    (error: ExecFileException) => (error.killed === true ? null : ''),
  );
  if (answer === null) return process === null ? 'not yet' : 'yes';
  const [listener = '', service = ''] = answer.split('\n\n');
  const paths = [...listener.matchAll(/^Listen\w*=(\S+)/gm)].map(([, path = '']) => path);
  const isHeldBySystemd =
    /=(active|activating|deactivating)$/m.test(listener) &&
    (await Promise.all(paths.map(socketIdentity))).includes(socket);
  if (!isHeldBySystemd || /=(active|reloading)$/m.test(service)) return 'yes';
  return /=activating$/m.test(service) ? 'not yet' : 'no';
}

/**
 * Whether a socket accepts a connection. Connecting may start a service, but checking for the file is not enough,
 * because a stopped socket unit leaves it behind.
 */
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
async function pidFileOf({ path, isSnap }: EngineSocket): Promise<string> {
  if (isSnap) return SNAP_PID_FILE;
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

/** Identifies the living process in the engine's pid file; null if there is none. */
async function processIdentity(engine: EngineSocket): Promise<string | null> {
  const pidFile = await pidFileOf(engine);
  const bytes = await readFileBounded(pidFile, PID_BYTES_MAX).catch(() => undefined);
  const [pid] = /^[1-9]\d{0,6}(?=\n?$)/.exec(Buffer.from(bytes ?? []).toString()) ?? [];
  if (pid === undefined || !isAlive(Number(pid))) return null;
  // A stopping engine may have removed the file since it was read, which must not look like another start.
  const file = await stat(pidFile).catch(() => null);
  // The pid file's write time is included, because the pid alone may belong to another process by now.
  return file && `${pid} ${file.mtimeMs}`;
}

/** Whether a process exists, even one that we may not signal. Sends no signal. */
function isAlive(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return !isSystemError(error, 'ESRCH');
  }
}
