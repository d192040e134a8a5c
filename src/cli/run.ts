/**
 * The entry point of the command line: takes the arguments and returns the exit code. A token's secret is removed from
 * the process list before the parser and the commands are loaded.
 */
import type { ExitCode } from '../lib/errors.ts';
import type { CliDeps } from './context.ts';
import { withoutSecret } from './text/format.ts';

/**
 * Runs the command line. `argv` is that of the process: the interpreter and the script come first. The caller has to leave
 * with `process.exit(code)`, because an agent that did not stop in time would keep the process alive.
 */
export async function runCli(argv: readonly string[], deps: CliDeps): Promise<ExitCode> {
  const words = argv.slice(2);
  // On Linux the title replaces the arguments in /proc/PID/cmdline, which every user of the host can read.
  if (deps.terminal === undefined) process.title = ['tsflannel', ...words.map(withoutSecret)].join(' ');
  const { execute } = await import('./program.ts');
  return await execute(words, deps);
}
