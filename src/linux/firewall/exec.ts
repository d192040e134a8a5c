/**
 * Runs a firewall tool without a shell, in the C locale, with limits on time and output. A failure becomes a
 * TsflannelError that has the tool's name, its error output and what to do.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { basename } from 'node:path';
import type { Readable } from 'node:stream';
import { readBounded } from '../../lib/async/read-bounded.ts';
import { EXIT, HostError, messageOf, TsflannelError, userError } from '../../lib/errors.ts';
import { isInUserNamespace, USER_NAMESPACE_ADVICE } from '../proc/capabilities.ts';
import { closeAllOnExec } from '../syscalls/close-on-exec.ts';
import { toolEnvironment, whyUnavailable } from '../tools.ts';
import { openPipe } from './pipes.ts';

const TIMEOUT_MS = 10_000;
/** The size limit of a tool's output: enough for tens of thousands of foreign rules. */
const OUTPUT_BYTES_MAX: number = 64 << 20;

export interface ExecResult {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Runs a tool. Resolves with any exit code; rejects when the tool did not run to its end. */
export type Exec = (argv: readonly string[], input?: string) => Promise<ExecResult>;

export async function exec(
  [tool = '', ...args]: readonly string[],
  input = '',
  timeoutMs: number = TIMEOUT_MS,
): Promise<ExecResult> {
  let running: RunningTool | undefined;
  let timer: NodeJS.Timeout | undefined;
  try {
    running = start(tool, args, input);
    const { child } = running;
    const timeout = new Promise<never>((_, reject) => {
      timer = setTimeout(reject, timeoutMs, failed(tool, `timed out after ${timeoutMs / 1_000} s`));
    });
    const [[code, signal], stdout, stderr] = await Promise.race([
      Promise.all([once(child, 'exit'), readAll(running.stdout), readAll(child.stderr)]),
      timeout,
    ]);
    if (code === null) throw crashed(tool, signal);
    return { code, stdout, stderr };
  } catch (error) {
    running?.child.kill('SIGKILL');
    for (const stream of [running?.stdout, running?.child.stderr]) stream?.destroy();
    throw error instanceof TsflannelError ? error : notRun(tool, error);
  } finally {
    clearTimeout(timer);
  }
}

interface RunningTool {
  readonly child: ChildProcess;
  readonly stdout: Readable;
}

function start(tool: string, args: readonly string[], input: string): RunningTool {
  using stdin = input === '' ? null : openPipe('to-tool');
  // A tool that ends before it has read all input closes the pipe. Its exit code says what was wrong.
  stdin?.ownEnd.on('error', () => undefined).end(input);
  using stdout = openPipe('from-tool');
  closeAllOnExec();
  const child = spawn(tool, args, {
    stdio: [stdin?.toolEnd ?? 'ignore', stdout.toolEnd, 'pipe'],
    env: toolEnvironment(),
  });
  return { child, stdout: stdout.ownEnd };
}

async function readAll(stream: Readable | null): Promise<string> {
  const tooLong = (): Error => new HostError(`it printed more than ${OUTPUT_BYTES_MAX >> 20} MiB`);
  return stream === null ? '' : (await readBounded(stream, OUTPUT_BYTES_MAX, tooLong)).toString();
}

/** The output of a tool that must succeed. */
export async function output(run: Exec, argv: readonly string[], input?: string): Promise<string> {
  return stdoutOf(argv, await run(argv, input));
}

/** The output of a tool that has run. Throws TsflannelError if it has failed. */
export function stdoutOf(argv: readonly string[], { code, stdout, stderr }: ExecResult): string {
  if (code === 0) return stdout;
  throw new TsflannelError(
    userError(
      'firewall-refused',
      EXIT.failed,
      `${argv.join(' ')} failed with exit code ${code}: ${firstLine(stderr)}.`,
      stderr.includes('Operation not permitted') && isInUserNamespace()
        ? USER_NAMESPACE_ADVICE
        : 'Check that nft is 1.0.2 or later, that the kernel has nf_tables with NAT, conntrack ' +
            'and nft_hash, and that no other tool holds the firewall lock.',
    ),
  );
}

/** Whether a tool ran to its end and rejected its input. */
export function isRefusal(error: unknown): boolean {
  return error instanceof TsflannelError && error.refusal.code === 'firewall-refused';
}

/** Whether nft could not send a transaction because of its size. */
export function isTooLong(error: unknown): boolean {
  return isRefusal(error) && messageOf(error).includes('Message too long');
}

/** Whether nft has crashed, which it does before it changes anything. */
export function isCrash(error: unknown): boolean {
  return error instanceof TsflannelError && error.refusal.variant === 'nft-crashed';
}

export function isIptablesCrash(error: unknown): boolean {
  return error instanceof TsflannelError && error.refusal.variant === 'iptables-crashed';
}

/**
 * The command that lists the tables. `list flowtables` prints the first line of every table, and is used because
 * for `list tables` nft 1.0 fetches all rules and set elements of the host.
 */
export const LIST_TABLES: readonly string[] = ['nft', 'list', 'flowtables'];

/** The family and name of each table, as in `ip filter`. */
export async function listTables(run: Exec): Promise<readonly string[]> {
  return (await run(LIST_TABLES)).stdout.match(/(?<=^table )\S+ \S+/gm) ?? [];
}

/** Has nft run a script, as one transaction. */
export async function runNft(run: Exec, script: string): Promise<void> {
  await output(run, ['nft', '-f', '-'], script);
}

function notRun(tool: string, cause: unknown): TsflannelError {
  const unavailable = whyUnavailable(tool, cause);
  if (unavailable === null) return failed(tool, `could not be run: ${firstLine(messageOf(cause))}`);
  const { file, message } = unavailable;
  if (file !== null)
    return failed(tool, `could not be run: ${message}`, `Check its permissions with "ls -lL ${file}".`);
  const text = `${message}.`;
  const fix = `Install the package ${tool === 'nft' ? 'nftables' : 'iptables'}.`;
  return new TsflannelError(userError('firewall-tool-missing', EXIT.failed, text, fix), { cause });
}

/** The error for a tool that a signal has killed. For nft it names the known cause: a set from nft 1.1.2 or later. */
function crashed(tool: string, signal: string): TsflannelError {
  if (signal === 'SIGSEGV' && /^ip6?tables/.test(basename(tool)))
    return new TsflannelError({ ...failed(tool, 'crashed (SIGSEGV)').refusal, variant: 'iptables-crashed' });
  if (basename(tool) !== 'nft' || signal !== 'SIGSEGV') return failed(tool, `was killed by ${signal}`);
  const { refusal } = failed(
    'nft',
    'crashed (SIGSEGV), probably on a set that a newer nft has created, such as one in a container with host networking',
    'Check with "nft list ruleset". Upgrade the package nftables, or stop that program and delete its table with its own nft.',
  );
  return new TsflannelError({ ...refusal, variant: 'nft-crashed' });
}

function failed(
  tool: string,
  how: string,
  fix = `Run ${tool} manually on this host to see why it fails.`,
): TsflannelError {
  return new TsflannelError(userError('firewall-tool-failed', EXIT.failed, `${tool} ${how}.`, fix));
}

function firstLine(text: string): string {
  const [line = ''] = text.trim().split('\n');
  return line.slice(0, 512).replace(/\.$/, '') || 'no error output';
}
