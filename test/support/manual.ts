/** Reads the code blocks of the manual, and prepares hosts on which they can be typed as they are printed. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Host } from '../lab/lab.ts';
import { bootWithDocker } from './booted-host.ts';
import { COMPOSE } from './compose.ts';
import type { DebianRoot } from './debian-root.ts';
import { repository } from './repository.ts';

export interface Command {
  /** The name in the prompt, such as `host-a`. */
  readonly host: string;
  readonly line: string;
  /** The lines of output that the page shows below it. */
  readonly shown: readonly string[];
}

/** The first code block that has these words. `page` is a path from docs/guides. */
export function codeBlock(page: string, words: string): string {
  const text = readFileSync(join(repository, 'docs/guides', page), 'utf8');
  for (const [, block = ''] of text.matchAll(/^```[^\n]*\n(.*?)^```$/gms))
    if (block.includes(words)) return block;
  throw new Error(`${page} has no code block with "${words}"`);
}

/** The lines of that block that follow a prompt. */
export function commands(page: string, words: string): readonly Command[] {
  const matches = [...codeBlock(page, words).matchAll(/^([\w-]+)[$#] (.*)((?:\n(?![\w-]+[$#] ).+)*)/gm)];
  if (matches.length === 0) throw new Error(`The block with "${words}" in ${page} has no prompt`);
  return matches.map(([, host = '', line = '', output = '']) => ({
    host,
    line,
    shown: output.split('\n').slice(1),
  }));
}

/** The first command that has these words, without its prompt. */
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
