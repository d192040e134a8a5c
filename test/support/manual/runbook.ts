/**
 * Runs the commands of a page of the manual as they are printed, by default those of RUNBOOK_PAGES. A runbook is
 * the code blocks below a heading that name their hosts (```` ```sh host-a host-b ````), in order. The word TOKEN stands for
 * the last token that was printed.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { repository } from '../repository.ts';

export interface Step {
  readonly host: string;
  readonly script: string;
}

/** The shell of a host. `sh` rejects when the script fails. */
export interface Shell {
  sh(script: string): Promise<string>;
}

/** The pages in docs/guides whose runbooks share one example cluster, and have distinct titles. */
export const RUNBOOK_PAGES = ['operations.md', 'backup.md', 'remove-host.md'];

const RUNBOOKS = RUNBOOK_PAGES.map((page) =>
  readFileSync(join(repository, 'docs/guides', page), 'utf8'),
).join('');
const TOKEN = /\btsf1\.[\w-]+\.[\w-]+\.[\w-]+/g;

/** The titles of all runbooks, in the order of the document. */
export function runbookTitles(text: string = RUNBOOKS): readonly string[] {
  return text
    .split(/^## /m)
    .slice(1)
    .filter((section) => /^```sh host-/m.test(section))
    .map(titleOf);
}

/** The steps of the runbook with this title. Throws where there is no such runbook. */
export function runbook(title: string, text: string = RUNBOOKS): readonly Step[] {
  const section = text.split(/^## /m).find((one) => titleOf(one) === title);
  const steps = [...(section ?? '').matchAll(/^```sh (host-[\w -]+)\n([\s\S]*?)^```$/gm)].flatMap(
    ([, hosts = '', script = '']) => hosts.split(' ').map((host) => ({ host, script })),
  );
  if (steps.length === 0) throw new Error(`The page has no runbook "${title}"`);
  return steps;
}

/** Types every step, one after the other; resolves with what each printed. */
export async function follow(
  title: string,
  shellOf: (host: string) => Shell,
  text?: string,
): Promise<readonly string[]> {
  const printed: string[] = [];
  for (const { host, script } of runbook(title, text)) {
    const token = printed.join('\n').match(TOKEN)?.at(-1);
    if (/\bTOKEN\b/.test(script) && token === undefined)
      throw new Error(`no token was printed before: ${script}`);
    printed.push(await shellOf(host).sh(script.replaceAll(/\bTOKEN\b/g, token ?? '')));
  }
  return printed;
}

function titleOf(section: string): string {
  return section.split('\n')[0] ?? '';
}
