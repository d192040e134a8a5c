/** The join command as it is printed for people, who paste it into the shell of another host. */
import { readSetupRecord } from '../../config/setup-record.ts';
import type { Context } from '../context.ts';
import type { Environment } from '../options.ts';

/** How the joining host runs its agent. `docker` runs it in the background, too. */
export type JoinMode = 'foreground' | 'detach' | 'docker';

/**
 * Completes the `joinCommand` of a JSON document. A user who needed sudo here needs it there, and a shell would read
 * the brackets of `[IPv6]:PORT` as a file name pattern.
 */
export function pastableJoinLine(joinCommand: string, mode: JoinMode, environment: Environment): string {
  const sudo = (environment['SUDO_USER'] ?? '') === '' ? '' : 'sudo ';
  const options = { foreground: '', detach: ' --detach', docker: ' --detach --docker' }[mode];
  return `${sudo}${joinCommand.replace(/\[\S+$/, "'$&'")}${options}`;
}

/** The line by which a host joins in the background, with `--docker` if this host was set up with it. */
export async function joinLineLikeThisHost(
  { directories, terminal }: Context,
  joinCommand: string,
): Promise<string> {
  const record = await readSetupRecord(directories.dataDir);
  return pastableJoinLine(joinCommand, record?.docker ? 'docker' : 'detach', terminal.environment);
}
