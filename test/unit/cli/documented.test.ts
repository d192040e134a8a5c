/** The command reference lists the same commands and options as the help, and every command line in a message or doc page is valid. */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { expect, test } from 'vitest';
import { flattenTree } from '../../../src/cli/command-tree.ts';
import { loadCommands } from '../../../src/cli/program.ts';

const COMMANDS = await loadCommands();

const root = fileURLToPath(new URL('../../../', import.meta.url));
const reference = ['commands.md', 'agent-options.md']
  .map((page) => readFileSync(join(root, 'docs/reference', page), 'utf8'))
  .join('\n');
const calls = flattenTree(COMMANDS);
const optionsOf = (options: readonly { readonly name: string }[]): readonly string[] =>
  options.map(({ name }) => `--${name}`);
/** Every switch has a negation, which the help does not list. */
const withoutNegation = (option: string): string => option.replace(/^--no-/, '--');
const everywhere = [...optionsOf(COMMANDS.options), '--help', '--version'];

test('every command is in the command reference', () => {
  const commands = calls.filter(({ commands, words }) => commands.length === 0 && words.length > 0);
  expect(
    commands.map(({ words }) => words.join(' ')).filter((words) => !reference.includes(`\`${words}`)),
  ).toEqual([]);
});

test('every option is in the command reference, and no other', () => {
  const options = [...everywhere, ...calls.flatMap((call) => optionsOf(call.options))];
  const written = new Set([...reference.matchAll(/--[a-z][a-z0-9-]+/g)].map(([option]) => option));
  expect(options.filter((option) => option !== '--version' && !written.has(option))).toEqual([]);
  expect([...written].filter((option) => !options.includes(withoutNegation(option)))).toEqual([]);
});

/** Whether the command and the options of a line exist. Arguments and values are not checked. */
function canBeTyped(line: string): boolean {
  const words = line.split(/\s+/).slice(1);
  const call = calls
    .filter((one) => one.words.every((word, i) => word === words[i]))
    .toSorted((a, b) => b.words.length - a.words.length)[0];
  if (call === undefined || (call.commands.length > 0 && words[call.words.length]?.startsWith('-') !== true))
    return false;
  const known = [...everywhere, ...optionsOf(call.options)];
  return words
    .filter((word) => word.startsWith('--'))
    .every((word) => known.includes(withoutNegation(word.replace(/=.*|[^a-z0-9]+$/s, ''))));
}

function filesBelow(directory: string, ending: string): readonly string[] {
  return readdirSync(join(root, directory), { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith(ending))
    .map((name) => join(directory, name));
}

/** Finds `pattern` in the files' code only, because a line of prose may begin with the program's name too. */
function linesIn(files: readonly string[], code: RegExp, pattern: RegExp): readonly string[] {
  return files
    .flatMap((file) => readFileSync(join(root, file), 'utf8').match(code) ?? [])
    .flatMap((text) => [...text.matchAll(pattern)].map(([, line = '']) => line.trim()));
}

test('every command line quoted in messages and docs is valid', () => {
  // docs/internals/formats.md has labels of signatures that begin with our name, too.
  const documents = [
    'README.md',
    ...filesBelow('docs', '.md').filter((name) => !name.endsWith('formats.md')),
  ];
  const said = linesIn(filesBelow('src', '.ts'), /^.*$/gm, /"(tsflannel [a-z-][^"$\\]*)/g);
  const written = linesIn(
    documents,
    /```sh[\s\S]*?```|`[^`\n]+`/g,
    /(?:^ *|`|&& |\()(tsflannel [a-z-][^`#;&|)\n]*)/gm,
  );
  expect([said.length > 80, written.length > 70]).toEqual([true, true]);
  expect([...said, ...written].filter((line) => !canBeTyped(line))).toEqual([]);
});
