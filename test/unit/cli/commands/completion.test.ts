/** The completion scripts, run by the shells that they are for. */
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { flattenTree } from '../../../../src/cli/command-tree.ts';
import { SHELLS, type Shell } from '../../../../src/cli/commands/completion.ts';
import { loadCommands } from '../../../../src/cli/program.ts';
import { cli } from '../../../support/cli-harness.ts';
import { needProgram } from '../../../support/installed.ts';

const COMMANDS = await loadCommands();

const directory = mkdtempSync(join(tmpdir(), 'tsflannel-completion-'));
afterAll(() => rmSync(directory, { recursive: true }));
const scriptFor = (shell: Shell): string => join(directory, shell);

beforeAll(async () => {
  for (const shell of SHELLS) {
    const { code, stdout } = await cli(['completion', shell]);
    expect(code).toBe(0);
    writeFileSync(scriptFor(shell), stdout);
  }
  writeFileSync(join(directory, 'network.json'), '{}');
});

function run(file: string, args: readonly string[]): string {
  // fish writes to the home directory.
  const env = { PATH: process.env['PATH'], HOME: directory };
  const { status, stdout, stderr } = spawnSync(file, args, { cwd: directory, env, encoding: 'utf8' });
  expect([status, stderr]).toEqual([0, '']);
  return stdout;
}

/** A command line up to the cursor, and the words that completion has to offer there. */
const LINES: readonly (readonly [line: string, offered: readonly string[]])[] = [
  ['mem', ['member', 'members']],
  ['member pro', ['promote']],
  ['member promote x ', []],
  ['--timeout 3s member pro', ['promote']],
  ['--json docker-o', ['docker-opts']],
  ['docker-opts --format ', ['args', 'cni', 'dropin', 'env', 'json']],
  ['docker-opts --fo', ['--format']],
  ['--log-format ', ['json', 'pretty']],
  ['completion ', ['bash', 'fish', 'zsh']],
  ['config validate net', ['network.json']],
  ['init --config net', ['network.json']],
  ['init --pe', ['--peers']],
  ['status --peer', []],
  ['status ', []],
];

describe('bash completion', () => {
  test('offers the valid next arguments', () => {
    const asked = [...LINES, ['docker-opts --format = d', ['dropin']] as const];
    const calls = asked.map(
      ([line]) =>
        `offer ${line
          .split(' ')
          .map((word) => `'${word}'`)
          .join(' ')}`,
    );
    const script = `source ${scriptFor('bash')}
      offer() { COMP_WORDS=(tsflannel "$@"); COMP_CWORD=$#; _tsflannel; echo "\${COMPREPLY[*]}"; }
      ${calls.join('\n')}`;
    const offered = run('bash', ['--norc', '-c', script]).split('\n').slice(0, -1);
    expect(offered.map((words, i) => [asked[i]?.[0], words.split(' ').filter(Boolean).sort()])).toEqual(
      asked,
    );
    expect(run('bash', ['--norc', '-c', `source ${scriptFor('bash')}; complete -p tsflannel`])).toContain(
      '-F _tsflannel',
    );
  });
});

describe('fish completion', () => {
  test('offers the valid next arguments', (context) => {
    needProgram(context, 'fish');
    const script = [
      `source ${scriptFor('fish')}`,
      ...LINES.map(
        ([line]) => `complete -C 'tsflannel ${line}' | string split -f 1 \\t | string join ' '; echo ==`,
      ),
    ].join('\n');
    const offered = run('fish', ['--no-config', '-c', script]).split('==\n').slice(0, -1);
    const found = offered.map((words, i) => [LINES[i]?.[0], words.trim().split(' ').filter(Boolean).sort()]);
    expect(found).toEqual(LINES);
  });
});

describe('zsh completion', () => {
  test('is valid zsh, and has a function for each command', (context) => {
    needProgram(context, 'zsh');
    run('zsh', ['-f', '-n', scriptFor('zsh')]);
    const script = `autoload -Uz compinit && compinit -D -u && source ${scriptFor('zsh')} && print -l \${(k)functions} && print $_comps[tsflannel]`;
    const functions = run('zsh', ['-f', '-c', script]).split('\n');
    for (const { words } of flattenTree(COMMANDS))
      expect(functions).toContain(['_tsflannel', ...words].join('_').replaceAll('-', '_'));
  });
});

test('completion for an unsupported shell is rejected', async () => {
  const { code, stderr } = await cli(['completion', 'ksh']);
  expect([code, stderr]).toEqual([2, expect.stringContaining('no completion for "ksh"')]);
});
