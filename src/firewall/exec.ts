/**
 * Runs a firewall tool without a shell, in the C locale, with limits on time and output. A failure becomes a
 * TsflannelError that names the tool, what it said and what to do.
 */
import { execFile } from 'node:child_process';
import { EXIT, refuse, TsflannelError } from '../errors.ts';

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

export function exec(
  [tool = '', ...args]: readonly string[],
  input = '',
  timeoutMs: number = TIMEOUT_MS,
): Promise<ExecResult> {
  return new Promise((resolve, reject) => {
    const options = {
      encoding: 'utf8',
      timeout: timeoutMs,
      maxBuffer: OUTPUT_BYTES_MAX,
      killSignal: 'SIGKILL',
      env: { ...process.env, LC_ALL: 'C' },
    } as const;
    const child = execFile(tool, args, options, (error, stdout, stderr) => {
      if (error === null) resolve({ code: 0, stdout, stderr });
      else if (typeof error.code === 'number') resolve({ code: error.code, stdout, stderr });
      else reject(notRun(tool, timeoutMs, error));
    });
    // A tool that ends before it has read all input closes the pipe. Its exit code says what was wrong.
    child.stdin?.on('error', () => undefined);
    child.stdin?.end(input);
  });
}

/** The output of a tool that must succeed. */
export async function output(run: Exec, argv: readonly string[], input?: string): Promise<string> {
  const { code, stdout, stderr } = await run(argv, input);
  if (code === 0) return stdout;
  throw new TsflannelError(
    refuse(
      'firewall-refused',
      EXIT.failed,
      `${argv.join(' ')} failed with exit code ${code}: ${firstLine(stderr)}.`,
      'See that nft is 1.0.2 or later, that this kernel has nf_tables with NAT and conntrack, and that no other tool holds the firewall lock.',
    ),
  );
}

/** Has nft run a script, as one transaction. */
export async function runNft(run: Exec, script: string): Promise<void> {
  await output(run, ['nft', '-f', '-'], script);
}

/** Has `iptables` or one of its variants make changes, as one transaction for each table. An empty input does nothing. */
export async function runRestore(run: Exec, tool: string, input: string): Promise<void> {
  // All users of iptables-legacy share one lock, for which we wait five seconds. iptables-nft has none.
  if (input !== '') await output(run, [`${tool}-restore`, '--noflush', '--wait=5'], input);
}

function notRun(
  tool: string,
  timeoutMs: number,
  cause: Error & { code?: unknown; killed?: boolean },
): TsflannelError {
  if (cause.code === 'ENOENT') {
    const name = tool === 'nft' ? 'nftables' : 'iptables';
    const text = `${tool} is not installed on this host.`;
    return new TsflannelError(
      refuse('firewall-tool-missing', EXIT.failed, text, `Install the package ${name}.`),
      { cause },
    );
  }
  const text =
    cause.killed === true
      ? `${tool} was not done after ${timeoutMs / 1_000} s.`
      : `${tool} could not be run: ${firstLine(cause.message)}.`;
  const fix = `See what ${tool} does on this host when it is called by hand.`;
  return new TsflannelError(refuse('firewall-tool-failed', EXIT.failed, text, fix), { cause });
}

function firstLine(text: string): string {
  const [line = ''] = text.trim().split('\n');
  return line.slice(0, 512).replace(/\.$/, '') || 'it said nothing';
}
