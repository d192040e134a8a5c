/** `--docker` of `init` and `join`: checks Docker before the host is changed, and creates the Docker network afterwards. */
import { existsSync, readdirSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { EXIT, TsflannelError, userError } from '../../lib/errors.ts';
import {
  DEFAULT_SOCKET,
  type EngineCondition,
  type EngineSocket,
  engineCondition,
  engineSocket,
} from '../../runtime/engine/engine-socket.ts';
import { otherSocketProblems } from '../../runtime/engine/other-socket.ts';
import { NETWORK_NAME } from '../../runtime/names.ts';
import { runtimeOf } from '../../runtime/runtimes.ts';
import { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import type { Context } from '../context.ts';
import { type Applied, applyNetwork, checkEngine, rememberNetwork } from '../docker/docker-apply.ts';
import { dockerOptionsOf, readLastSubnetEnv } from '../docker/subnet-env.ts';
import { requireFreeSubnet } from '../docker/subnet-holder.ts';
import { DEFAULT_WAIT_MS } from '../options.ts';
import { readConnection } from './runtime-connection.ts';

const POLL_MS = 250;
const OMIT_NETWORK = `omit "--network ${NETWORK_NAME}" when you start containers.`;
const USER_DIRECTORIES = '/run/user';

/** Waits for a Docker that is starting. Throws TsflannelError if it is missing, stopped or rootless (exit 1) or too slow (exit 8). */
export async function requireDocker(context: Context): Promise<void> {
  const { environment } = context.terminal;
  const timeoutMs = context.timeoutMs(DEFAULT_WAIT_MS);
  const deadline = performance.now() + timeoutMs;
  let condition = await engineCondition(environment);
  if (condition !== 'running') await requireNoOtherSocket(engineSocket(environment));
  if (condition === 'starting') context.output.remark('Waiting for Docker to start.');
  while (condition === 'starting' && performance.now() < deadline) {
    await sleep(POLL_MS);
    condition = await engineCondition(environment);
  }
  if (condition !== 'running') throw unavailable(condition, engineSocket(environment), timeoutMs);
  await checkEngine(environment);
}

async function requireNoOtherSocket(socket: EngineSocket): Promise<void> {
  // Skip the check if the user has named a socket: it may belong to a second Docker that is stopped or still
  // starting.
  if (socket.path !== DEFAULT_SOCKET) return;
  const [found] = await otherSocketProblems(socket);
  if (found !== undefined)
    throw TsflannelError.of('docker-stopped', EXIT.failed, `${found.text} Nothing was changed.`, found.fix);
}

function unavailable(
  condition: Exclude<EngineCondition, 'running'>,
  found: EngineSocket,
  timeoutMs: number,
): TsflannelError {
  const [socket, runtime] = [found.path, runtimeOf(found)];
  const error = {
    missing: userError(
      'docker-missing',
      EXIT.failed,
      `${runtime.name} is not installed: there is no dockerd, and no socket at ${socket}.`,
      `Install ${runtime.name} and run the command again, or omit --docker.`,
    ),
    stopped: userError(
      'docker-stopped',
      EXIT.failed,
      `${runtime.name} is not running at ${socket}.`,
      `Start it with "${runtime.enable}" and run the command again, or omit --docker.`,
    ),
    starting: userError(
      'docker-starting',
      EXIT.timeout,
      `${runtime.name} is still starting after ${timeoutMs / 1_000} s.`,
      `See "systemctl status ${runtime.unit}", or wait longer with --timeout.`,
    ),
  }[condition];
  const users = existsSync(USER_DIRECTORIES) ? readdirSync(USER_DIRECTORIES) : [];
  const rootless = users.map((uid) => `${USER_DIRECTORIES}/${uid}/docker.sock`).find(existsSync);
  const hint = rootless === undefined ? '' : ` The rootless engine at ${rootless} is not supported.`;
  return new TsflannelError({ ...error, text: `${error.text}${hint} Nothing was changed.` });
}

/**
 * Extends the error for a host that is already a member with what remains to do for `--docker`. Returns other errors
 * unchanged.
 */
export async function withDockerAdvice(error: unknown, context: Context): Promise<unknown> {
  if (!(error instanceof TsflannelError)) return error;
  const { refusal } = error;
  const isRunning = refusal.variant === 'already-running';
  if (!isRunning && refusal.code !== 'already-initialised') return error;

  const connection = await readConnection(context);
  if (connection === 'network' || (connection === null && !isRunning)) return error;

  const step =
    connection === null
      ? `To create the network ${NETWORK_NAME}, run "tsflannel docker-opts --apply".`
      : `docker0 already has this host's subnet, so skip this command, and ${OMIT_NETWORK}`;
  return new TsflannelError(
    { ...refusal, fix: isRunning ? step : `${refusal.fix} ${step}` },
    { cause: error },
  );
}

/** Creates the Docker network in this host's subnet. An error says that the rest of the command has succeeded. */
export async function setUpDocker(context: Context): Promise<Applied> {
  const runtime = runtimeOf(engineSocket(context.terminal.environment));
  try {
    const options = dockerOptionsOf(await readLastSubnetEnv(context));
    await requireFreeSubnet(context, options, 'network');
    const applied = await applyNetwork(
      options,
      new DockerUnit(),
      context.terminal.environment,
      context.timeoutMs(),
    );
    await rememberNetwork(applied, context.directories.dataDir);
    if (applied.applied === 'docker0')
      return { ...applied, text: `${applied.text}\nUntil then, ${OMIT_NETWORK}` };
    if (applied.applied !== 'network') return applied;
    return {
      ...applied,
      text: `${runtime.name} is ready. Start containers with "${runtime.cli} run --network ${NETWORK_NAME}".`,
    };
  } catch (cause) {
    if (!(cause instanceof TsflannelError)) throw cause;
    const { refusal } = cause;
    const text = `This host is a member and its agent is running, but ${runtime.name} could not be set up. ${refusal.text}`;
    const fix = `${refusal.fix}\nTo retry, run "tsflannel docker-opts --apply". For a join command, run "tsflannel token create".`;
    throw new TsflannelError({ ...refusal, text, fix }, { cause });
  }
}
