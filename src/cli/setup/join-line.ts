/** The printed join command, which people paste into the shell of another host, and scripts read from a pipe. */
import { readSetupRecord } from '../../config/setup-record.ts';
import type { Context } from '../context.ts';

/** How the joining host runs its agent. `docker` runs it in the background, too. */
export type JoinMode = 'foreground' | 'detach' | 'docker';

/** Adds the options of a mode to the `joinCommand` of a JSON document. */
export function joinLineFor(joinCommand: string, mode: JoinMode): string {
  return `${joinCommand}${{ foreground: '', detach: ' --detach', docker: ' --detach --docker' }[mode]}`;
}

/** The line by which a host joins in the background, with `--docker` if this host was set up with it. */
export async function joinLineLikeThisHost({ directories }: Context, joinCommand: string): Promise<string> {
  const record = await readSetupRecord(directories.dataDir);
  return joinLineFor(joinCommand, record?.docker ? 'docker' : 'detach');
}

interface Reader {
  readonly output: Pick<Context['output'], 'isTerminal'>;
  readonly terminal: Pick<Context['terminal'], 'environment'>;
}

/**
 * Makes the join command in `text` ready to paste from a terminal. Adds sudo if the user needed it on this host, and
 * quotes `[IPv6]:PORT`, which a shell would read as a glob. Piped output is unchanged, because scripts select its
 * words by position.
 */
export function pastable(text: string, { output, terminal }: Reader): string {
  if (!output.isTerminal) return text;
  const sudo = (terminal.environment['SUDO_USER'] ?? '') === '' ? '' : 'sudo ';
  return text.replace(/(?<=^ {2})tsflannel join .*$/m, (line) => `${sudo}${line.replace(/\[\S+/, "'$&'")}`);
}
