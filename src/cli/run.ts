/**
 * The entry of the command line: words in, exit code out. The secret of a token is taken off the process list before
 * anything else is loaded.
 */
import type { ExitCode } from '../errors.ts';
import type { CliDeps } from './context.ts';
import { showInProcessList } from './process-title.ts';

/**
 * Runs the command line. `argv` is that of the process: the interpreter and the script come first. The caller has to leave
 * with `process.exit(code)`, because an agent that did not stop in time would keep the process alive.
 */
export async function runCli(argv: readonly string[], deps: CliDeps): Promise<ExitCode> {
  const words = argv.slice(2);
  if (deps.terminal === undefined) showInProcessList(words);
  const { execute } = await import('./execute.ts');
  return await execute(words, deps);
}
