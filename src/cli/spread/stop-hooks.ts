/** Runs the `pre_stop` hooks of a service, which only Compose knows, before its container is stopped through Docker. */
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { shellWord } from '../../lib/text/shell-word.ts';
import type { Service } from './project.ts';
import { reasonOf, type Shell } from './session.ts';

/** Runs the hooks in a running container. Throws TsflannelError (exit 1) if one fails, as `docker compose stop` does. */
export async function runStopHooks(
  shell: Shell,
  { pre_stop: hooks }: Pick<Service, 'pre_stop'>,
  container: string,
): Promise<void> {
  for (const hook of hooks) {
    // `tail` takes the output, so that a closed connection does not end `docker exec` and leave the hook unwatched.
    const { output } = await shell(
      `{ ${hookScript(hook, container)} 2>&1; printf '\\n%s' $?; } | tail -c 4000`,
    );
    const [, complaint = '', code] = /^(.*)\n(\d+)$/s.exec(output) ?? [];
    if (code === '0') continue;
    const reason = reasonOf({ code: code === undefined ? null : Number(code), complaint });
    const text = `A pre_stop hook of ${container} has failed: ${reason}.`;
    throw TsflannelError.of(
      'compose-failed',
      EXIT.failed,
      text,
      `Correct the hook in the Compose file. To skip it, first run "docker stop ${container}".`,
    );
  }
}

function hookScript(hook: Service['pre_stop'][number], container: string): string {
  const { command, user, privileged, working_dir: directory, environment } = hook;
  // Variables may be secret, so they are not arguments, unless a line break keeps them out of a file.
  const lines = environment.filter((variable) => !variable.includes('\n'));
  const words = [
    ...['docker', 'exec', '--env-file=/dev/stdin'],
    ...environment.filter((variable) => !lines.includes(variable)).map((variable) => `--env=${variable}`),
    ...(user ? [`--user=${user}`] : []),
    ...(directory ? [`--workdir=${directory}`] : []),
    ...(privileged ? ['--privileged'] : []),
    container,
    ...command,
  ];
  return `printf '%s\\n' ${shellWord(lines.join('\n'))} | ${words.map(shellWord).join(' ')}`;
}
