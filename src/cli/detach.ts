/**
 * `--detach`: runs the same command in a background process with a session of its own, and returns when the agent there is
 * ready or has failed. The two processes exchange one message over Node's IPC channel. The token is handed over on standard
 * input, so that it is on no command line. Where systemd has our unit, `init` and `join` end as the enabled service.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdir, open } from 'node:fs/promises';
import { accepts, either, oneOf, type Parser, shape, string } from '../config/strict-json.ts';
import type { Ready } from '../control/local-api.ts';
import { refusal } from '../control/protocol.ts';
import { deadline, untilAborted } from '../deadline.ts';
import { EXIT, type ExitCode, type Refusal, refuse, TsflannelError } from '../errors.ts';
import type { StartPlan } from './agent-start.ts';
import type { Context } from './context.ts';
import { DEFAULT_WAIT_MS, DETACHED_VARIABLE, type Environment, TOKEN_VARIABLE } from './options.ts';
import type { Report } from './output.ts';
import { logFileIn } from './run-directory.ts';
import { isService } from './service-manager.ts';

/** UV_THREADPOOL_SIZE, which libuv reads before any of our code runs. With fewer threads, syncs of LevelDB wait. */
const THREADS = '6';
/**
 * How much longer than the timeout an agent may take to report what it did not reach: its own time begins only when Node
 * and all of the program are loaded, which takes seconds on a busy host.
 */
const REFUSAL_MS = 30_000;
/** Timeout for asking the agent why it is not ready. The agent may still become ready in that time. */
const REASON_MS = 5_000;
/** How long to wait for an agent to exit. An agent obeys SIGTERM within 5 s. */
const STOP_MS_MAX = 5_000;

type Message =
  | { readonly kind: 'ready'; readonly report: Report }
  | { readonly kind: 'failed'; readonly refusal: Refusal };

const message: Parser<Message> = either<Message>(
  shape<Extract<Message, { kind: 'ready' }>>({
    kind: oneOf('ready'),
    report: shape<Report>({ document: (value) => value, text: string }),
  }),
  shape<Extract<Message, { kind: 'failed' }>>({ kind: oneOf('failed'), refusal }),
);

export interface ParentChannel {
  /** Sends the message to the parent process. May be called once. Does nothing when the parent has ended. */
  send(message: Message): Promise<void>;
}

/** The IPC channel from the background process to the command that started it; null in any other process. */
export function parentChannel(environment: Environment): ParentChannel | null {
  if (environment[DETACHED_VARIABLE] !== '1' || process.send === undefined) return null;
  return {
    async send(message) {
      if (!process.connected) return;
      await new Promise<void>((resolve) => {
        process.send?.(message, undefined, {}, () => resolve());
      });
      process.disconnect();
    },
  };
}

export async function runDetached<R extends Ready>(context: Context, plan: StartPlan<R>): Promise<ExitCode> {
  const timeoutMs = context.timeoutMs(DEFAULT_WAIT_MS);
  const logFile = logFileIn(context.directories.runDir);
  const child = await spawnAgent(context, plan, { timeoutMs, logFile });
  const message = await receiveMessage(context, { child, timeoutMs, logFile });
  if (message.kind === 'failed') throw new TsflannelError(message.refusal);
  if (plan.becomesService && (await isService(context.services, context.directories))) {
    await stop(child);
    await context.services.enableAndStart();
  } else {
    child.unref();
  }
  context.output.report(message.report);
  return EXIT.ok;
}

async function spawnAgent<R extends Ready>(
  context: Context,
  plan: StartPlan<R>,
  { timeoutMs, logFile }: { readonly timeoutMs: number; readonly logFile: string },
): Promise<ChildProcess> {
  await mkdir(context.directories.runDir, { recursive: true, mode: 0o700 });
  await using log = await open(logFile, 'a', 0o600);
  const script = process.argv[1];
  if (script === undefined) throw new TypeError('this process has no script to start again');
  const stdin = plan.secret === null ? 'ignore' : 'pipe';
  const child = spawn(process.execPath, [script, ...argumentsOf(context, plan)], {
    detached: true,
    stdio: [stdin, log.fd, log.fd, 'ipc'],
    env: environmentOf(context, timeoutMs),
  });
  child.stdin?.on('error', () => undefined); // the agent ended before it read the token, which is reported below
  child.stdin?.end(plan.secret?.text);
  return child;
}

function argumentsOf<R extends Ready>(context: Context, plan: StartPlan<R>): string[] {
  const words = context.argv.filter((word) => word !== '--detach');
  return words.map((word) => (word === plan.secret?.word ? '-' : word));
}

function environmentOf(context: Context, timeoutMs: number): NodeJS.ProcessEnv {
  // With extra certificates Node reads all public CAs at its start, which takes 80 ms. An agent trusts none of them.
  const { TSFLANNEL_DETACH: _, NODE_EXTRA_CA_CERTS: __, ...environment } = context.terminal.environment;
  return {
    ...environment,
    ...(environment[TOKEN_VARIABLE] === undefined ? {} : { [TOKEN_VARIABLE]: '-' }),
    TSFLANNEL_TIMEOUT: `${timeoutMs}ms`,
    [DETACHED_VARIABLE]: '1',
    UV_THREADPOOL_SIZE: THREADS,
  };
}

interface Awaited {
  readonly child: ChildProcess;
  readonly timeoutMs: number;
  readonly logFile: string;
}

/** Waits for the background agent's message. If none comes, stops the agent and throws TsflannelError. */
async function receiveMessage(context: Context, { child, timeoutMs, logFile }: Awaited): Promise<Message> {
  const interrupted = new AbortController();
  const interrupt = (): void => interrupted.abort();
  process.once('SIGINT', interrupt).once('SIGTERM', interrupt);
  const [first, exit] = [once(child, 'message'), once(child, 'exit')];
  const outcome = Promise.race([
    first.then(([received]): unknown => received),
    exit.then(([code, killedBy]) => {
      throw endedEarly(code ?? killedBy, logFile);
    }),
  ]);
  const within = async (ms: number): Promise<unknown> => {
    const received = await untilAborted(outcome, deadline(ms, interrupted.signal));
    if (interrupted.signal.aborted) throw wasInterrupted();
    return received;
  };
  try {
    const received =
      (await within(timeoutMs)) ?? (await requireJoining(context, timeoutMs)) ?? (await within(REFUSAL_MS));
    if (received === undefined) throw notReady(timeoutMs, `Its log ${logFile} says what it waited for.`);
    if (!accepts(message, received)) throw new TypeError('the agent sent an unexpected message');
    return received;
  } catch (error) {
    await stop(child);
    throw error;
  } finally {
    process.off('SIGINT', interrupt).off('SIGTERM', interrupt);
  }
}

/**
 * Throws TsflannelError with the reason if the agent has joined (it answers on its socket) but is not ready. An agent that
 * does not answer is still joining, and will soon report its own timeout.
 */
async function requireJoining(context: Context, timeoutMs: number): Promise<undefined> {
  try {
    await context.ask('wait', { target: 'ready' }, REASON_MS);
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    const { exitCode, text, fix } = error.refusal;
    if (exitCode !== EXIT.noAgent) throw notReady(timeoutMs, text, fix);
  }
}

/** Stops the background agent, and kills it if it ignores SIGTERM. */
async function stop(child: ChildProcess): Promise<void> {
  if (child.exitCode !== null || child.signalCode !== null) return;
  const exit = once(child, 'exit');
  child.kill('SIGTERM');
  const timer = setTimeout(() => child.kill('SIGKILL'), STOP_MS_MAX);
  await exit;
  clearTimeout(timer);
}

function endedEarly(reason: unknown, logFile: string): TsflannelError {
  return new TsflannelError(
    refuse(
      'agent-ended',
      EXIT.failed,
      `The agent ended before it was ready (${String(reason)}).`,
      `Its log ${logFile} says why.`,
    ),
  );
}

function wasInterrupted(): TsflannelError {
  return new TsflannelError(
    refuse(
      'agent-not-ready',
      EXIT.timeout,
      'The command was interrupted before the agent was ready, and has stopped the agent.',
      'Run the command again to continue.',
    ),
  );
}

function notReady(timeoutMs: number, reason: string, fix = 'Give it longer with --timeout.'): TsflannelError {
  return new TsflannelError(
    refuse(
      'agent-not-ready',
      EXIT.timeout,
      `The agent was not ready within ${timeoutMs / 1_000} s and has been stopped. ${reason}`,
      fix,
    ),
  );
}
