/**
 * Runs an agent in this process from its start to its exit code: reports when it is ready, tells systemd, keeps agent.pid,
 * and ends the agent within 5 s of SIGTERM or SIGINT. An agent that `--detach` started reports to its parent and prints
 * nothing, so that no token gets into the log.
 */

import { setFlagsFromString } from 'node:v8';
import type { Ready, Running, StartOptions } from '../control/local-api.ts';
import { EXIT, type ExitCode, refuse, TsflannelError } from '../errors.ts';
import type { Log } from '../observe/log.ts';
import { type NotifyState, notifySystemd } from '../observe/sd-notify.ts';
import type { StartPlan } from './agent-start.ts';
import type { Context } from './context.ts';
import { type ParentChannel, parentChannel } from './detach.ts';
import { limitLogFile, logFileIn, removePidFile, writePidFile } from './run-directory.ts';
import { StopRequest } from './stop-request.ts';

/**
 * V8 flags that keep the heap of a busy agent small. They are set once the agent is ready: on Node's command line any V8
 * flag voids the compile cache of Node's own modules, which costs a start 35 ms.
 */
const SMALL_HEAP = ['--optimize-for-size', '--semi-space-growth-factor=1'];

export async function runInForeground<R extends Ready>(
  context: Context,
  plan: StartPlan<R>,
  options: StartOptions,
): Promise<ExitCode> {
  const parent = parentChannel(context.terminal.environment);
  const stop = new StopRequest();
  try {
    using _ = parent === null ? null : limitLogFile(logFileIn(options.runDir));
    return await Promise.race([supervise(context, plan, { options, stop, parent }), stop.overdue]);
  } finally {
    stop.release();
  }
}

interface ForegroundRun {
  readonly options: StartOptions;
  readonly stop: StopRequest;
  /** The command that started this process with `--detach`; null where a person or systemd did. */
  readonly parent: ParentChannel | null;
}

async function supervise<R extends Ready>(
  context: Context,
  plan: StartPlan<R>,
  { options, stop, parent }: ForegroundRun,
): Promise<ExitCode> {
  stop.whenRequested(interruptStart);
  const running = await plan.launch(await context.deps.launcher(), options);
  // untilStopped throws the first of these errors; the other one must not end the process as an unhandled rejection.
  running.ready.catch(() => undefined);
  running.stopped.catch(() => undefined);
  const announce = async (ready: R): Promise<void> => {
    const report = plan.report(ready);
    if (parent !== null) return await parent.send({ kind: 'ready', report });
    context.output.report(report);
    if (context.output.isTerminal && !context.output.json) context.output.remark(RUNS_HERE);
  };
  stop.whenRequested(async () => {
    await notify(options.log, 'STOPPING=1');
    await running.stop();
  });
  await writePidFile(options.runDir);
  try {
    return await untilStopped(running, announce, options.log);
  } catch (error) {
    await running.stop();
    if (stop.requested) return await running.stopped; // the error only says that the start was interrupted
    throw error;
  } finally {
    await removePidFile(options.runDir);
  }
}

/** Printed at a terminal, where a command that does not return looks as if it hung. */
const RUNS_HERE =
  '\nThe agent runs here until you press Ctrl-C. Containers stay connected without it.\n' +
  'Use --detach to run it in the background.';

/** Throws the error for an interrupted start. Nothing has to be undone: the next start continues from there. */
async function interruptStart(): Promise<never> {
  throw new TsflannelError(
    refuse(
      'interrupted',
      EXIT.failed,
      'Interrupted before the agent was running.',
      'Run the command again to continue.',
    ),
  );
}

async function untilStopped<R extends Ready>(
  running: Running<R>,
  announce: (ready: R) => Promise<void>,
  log: Log,
): Promise<ExitCode> {
  const ready = await Promise.race([running.ready, running.stopped.then(() => null)]);
  if (ready === null) return await running.stopped;
  await announce(ready);
  await notify(log, 'READY=1');
  for (const flag of SMALL_HEAP) setFlagsFromString(flag);
  try {
    return await running.stopped;
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    // The one document of the command has been printed, so the reason goes to the log.
    const { code, text, fix, exitCode } = error.refusal;
    log.error(code, text, { fix });
    await running.stop();
    return exitCode;
  }
}

/** Tells systemd the agent's state. A failure is only logged, because containers do not depend on it. */
async function notify(log: Log, state: NotifyState): Promise<void> {
  try {
    await notifySystemd(state);
  } catch (error) {
    log.warn('sd-notify-failed', `systemd could not be told ${state}`, { err: error });
  }
}
