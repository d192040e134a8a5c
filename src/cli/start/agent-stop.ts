/** Stops the agent of this host from another process. */
import { deadline } from '../../lib/async/deadline.ts';
import { pollUntil } from '../../lib/async/poll.ts';
import { EXIT, isSystemError, TsflannelError } from '../../lib/errors.ts';
import type { Context } from '../context.ts';
import { isService } from '../service/service-manager.ts';
import { agentPid, isAgent } from './run-directory.ts';

/** How long to wait for the agent to exit. An agent stops within 5 s. */
const STOP_MS_MAX = 10_000;
const POLL_MS = 20;

/**
 * Stops the agent and waits until it has ended. A service is stopped by systemd, which would restart it otherwise; an agent
 * that does not answer is sent a signal. `disable` keeps the service from starting at the next boot.
 */
export async function stopAgent(context: Context, { disable }: { readonly disable: boolean }): Promise<void> {
  const { services, directories } = context;
  if (await isService(services, directories)) {
    if (disable) await services.disableAndStop();
    else await services.stop();
  }
  const pid = await findAgent(context);
  if (pid === null) return;
  await requestStop(context, pid);
  const hasEnded = async (): Promise<boolean> => !(await isAgent(pid));
  if (!(await pollUntil(hasEnded, deadline(STOP_MS_MAX), POLL_MS))) throw stillRunning(pid);
}

async function findAgent(context: Context): Promise<number | null> {
  try {
    return (await context.ask('version', {})).pid;
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    return await agentPid(context.directories.runDir);
  }
}

async function requestStop(context: Context, pid: number): Promise<void> {
  try {
    await context.ask('shutdown', {});
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    if (await isAgent(pid)) terminate(pid);
  }
}

/** Sends SIGTERM, and ignores a process that is gone: after `leave` the agent ends by itself. */
function terminate(pid: number): void {
  try {
    process.kill(pid, 'SIGTERM');
  } catch (error) {
    if (!isSystemError(error, 'ESRCH')) throw error;
  }
}

function stillRunning(pid: number): TsflannelError {
  return TsflannelError.of(
    'agent-does-not-stop',
    EXIT.timeout,
    `The agent (process ${pid}) is still running ${STOP_MS_MAX / 1_000} s after it was told to stop.`,
    `Check its log. Kill it with "kill -9 ${pid}", then run the command again.`,
  );
}
