/** Man pages, formatted by the program that shows them. */
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { flattenTree, nameOf } from '../../../src/cli/command-tree.ts';
import { manPages } from '../../../src/cli/man-pages.ts';
import { loadCommands } from '../../../src/cli/program.ts';
import { needProgram } from '../../support/installed.ts';

const COMMANDS = await loadCommands();

/** Formats a page as for a terminal of 200 columns, without bold and underline. */
function shown(text: string): string {
  const { status, stdout, stderr } = spawnSync('groff', ['-man', '-ww', '-Tascii', '-P-cbou', '-rLL=200n'], {
    input: text,
    encoding: 'utf8',
  });
  expect([status, stderr]).toEqual([0, '']);
  return stdout;
}

test('every command, option and example is on its man page, and the main page lists all commands', (context) => {
  needProgram(context, 'groff');
  const pages = new Map([...manPages(COMMANDS, '1.2.3')].map(([name, text]) => [name, shown(text)]));
  const first = pages.get('tsflannel.1') ?? '';
  for (const { words, options } of flattenTree(COMMANDS).slice(1)) {
    const [command = ''] = words;
    expect(first).toContain(`tsflannel-${command}(1)`);
    const page = pages.get(`tsflannel-${command}.1`) ?? '';
    expect(page).toContain(`tsflannel ${words.join(' ')}`);
    for (const { name } of [...options, ...COMMANDS.options]) expect(page).toContain(`--${name}`);
  }
  for (const command of COMMANDS.commands) {
    const page = pages.get(`tsflannel-${nameOf(command)}.1`) ?? '';
    for (const { examples = [] } of 'usage' in command ? [command] : command.commands)
      for (const example of examples) expect(page).toContain(example);
  }
  expect(first).toMatch(/^ +Troubleshoot\n +tsflannel-doctor\(1\)/m);
  expect(first).toMatch(/^ +9 +unsafe; needs --yes$/m);
  expect(first).toContain('tsflannel 1.2.3');
});

test('help text is escaped so that it is never read as a roff directive', (context) => {
  needProgram(context, 'groff');
  const hostile = `.so /etc/passwd 'quoted' "twice" \\fBbold ^~-- end`;
  const run = async () => 0 as const;
  const odd = { topic: 'Set up', usage: 'odd', summary: hostile, examples: [hostile, "'br"], run };
  const tree = { options: [], commands: [odd] };
  const page = shown(manPages(tree, '1').get('tsflannel-odd.1') ?? '');
  expect(page.split(hostile).length - 1).toBe(2);
  expect(page).toContain("'br");
});

test('package.json lists every man page, so that npm installs it', () => {
  const { man } = JSON.parse(readFileSync(new URL('../../../package.json', import.meta.url), 'utf8'));
  expect([...man].sort()).toEqual(
    [...manPages(COMMANDS, '1').keys()].map((name) => `./dist/man/${name}`).sort(),
  );
});
