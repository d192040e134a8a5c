/** Reads the code blocks of the manual, and prepares hosts on which they can be typed as they are printed. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { bootWithDocker } from '../docker/booted-host.ts';
import { COMPOSE } from '../docker/compose.ts';
import type { DebianRoot } from '../docker/debian-root.ts';
import type { Host } from '../lab/lab.ts';
import { repository } from '../repository.ts';
import { blocksIn, type Command, commandsIn, proceduresIn } from './blocks.ts';

export type { Command };

/** Here and below, `page` is a path from docs/guides. */
export function readPage(page: string): string {
  return readFileSync(join(repository, 'docs/guides', page), 'utf8');
}

/** The code block that has these words. */
export function codeBlock(page: string, words: string): string {
  const blocks = blocksIn(readPage(page)).filter(({ code }) => code.includes(words));
  return onlyMatch(blocks, page, words).code;
}

/** The commands of the procedure that has these words in a command or in its output. */
export function commands(page: string, words: string): readonly Command[] {
  const procedures = proceduresIn(readPage(page)).filter((blocks) =>
    blocks.some(({ code }) => code.includes(words)),
  );
  const found = commandsIn(onlyMatch(procedures, page, words));
  if (found.length === 0) throw new Error(`${page} has no block for a host with "${words}"`);
  return found;
}

/** Returns the one match. With several, moving a section of the page would change what a test runs. */
function onlyMatch<Match>(matches: readonly Match[], page: string, words: string): Match {
  const [match] = matches;
  if (match === undefined) throw new Error(`${page} has no code block with "${words}"`);
  if (matches.length > 1)
    throw new Error(`${page} has "${words}" in several code blocks; choose other words`);
  return match;
}

/** The commands of all blocks that name a host. */
export function allCommands(page: string): readonly Command[] {
  return commandsIn(blocksIn(readPage(page)));
}

/** The commands of tsflannel whose output the page shows. */
export function samples(page: string): readonly Command[] {
  return allCommands(page).filter(({ line, shown }) => line.includes('tsflannel ') && shown.length > 0);
}

/** The first command that has these words. */
export function commandLine(page: string, words: string): string {
  const command = commands(page, words).find(({ line }) => line.includes(words));
  if (command === undefined) throw new Error(`${page} has no command with "${words}"`);
  return command.line;
}

/** Boots a host with systemd, Docker, Compose and tsflannel. */
export async function bootWithCompose(host: Host, resolver: string): Promise<DebianRoot> {
  const root = await bootWithDocker(host, resolver);
  await root.shell(`
    mkdir -p /usr/local/lib/docker/cli-plugins
    ln -s ${COMPOSE} /usr/local/lib/docker/cli-plugins`);
  return root;
}

/** Creates an image that has libc, /bin/busybox, and these files of the host at their own paths. */
export async function importImage(
  root: DebianRoot,
  name: string,
  files: readonly string[],
  entrypoint: readonly string[],
): Promise<void> {
  await root.shell(`
    ls ${files.join(' ')} /bin/busybox $(ldd /bin/sh | grep -o '/[^ ]*') >/tmp/image-files
    tar --create --dereference --files-from /tmp/image-files |
      docker import --change 'ENTRYPOINT ${JSON.stringify(entrypoint)}' - ${name}`);
}
