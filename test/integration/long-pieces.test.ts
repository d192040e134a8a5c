/** The table of the long run agrees with the test files, with vitest.config.ts and with deploy/prepare/prepare.sh. */
import { execFile } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { join, relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { describe, expect, test } from 'vitest';
import { filesOf, type Piece } from '../long/piece.ts';
import { PIECES } from '../long/pieces.ts';
import { covers, isLongOnly, type TestName, testFiles } from '../support/vitest/test-files.ts';

const root = fileURLToPath(new URL('../../', import.meta.url));
const files = testFiles(root);

function filesNamed(name: TestName): readonly string[] {
  return files.filter((file) => covers(name, file));
}

const regular = files.filter((file) => !isLongOnly(file));

/** The files that Vitest finds with these variables and arguments. */
async function listedByVitest(
  variables: Readonly<Record<string, string>>,
  ...args: readonly string[]
): Promise<readonly string[]> {
  const words = ['node_modules/vitest/vitest.mjs', 'list', ...args, '--filesOnly', '--json'];
  const env = { PATH: process.env['PATH'], ...variables };
  const { stdout } = await promisify(execFile)(process.execPath, words, { cwd: root, env });
  const listed: readonly { readonly file: string }[] = JSON.parse(stdout);
  return [...new Set(listed.map(({ file }) => relative(root, file)))].sort();
}

describe('the files of a piece', () => {
  const rest: Piece = { name: 'rest', description: '', files: ['a/'] };
  const nested: Piece = { name: 'nested', description: '', files: ['a/b/'] };
  const named: Piece = { name: 'named', description: '', longOnly: { 'a/b/port': [] } };
  const again: Piece = { name: 'again', description: '', repeats: ['a/one'] };
  const pathOf = (name: string): string => `test/${name}.test.ts`;
  const samples = ['a/one', 'a/b/port.long', 'a/b/port', 'a/b/ports.long', 'ab/other'].map(pathOf);

  test.each([
    ['exclude those that another piece names, but not those that it repeats', rest, ['a/one']],
    [
      "include files whose names only resemble another piece's long-only file",
      nested,
      ['a/b/port', 'a/b/ports.long'],
    ],
    ['include its long-only files', named, ['a/b/port.long']],
    ['include those that it repeats', again, ['a/one']],
  ])('%s', (_, piece, expected) => {
    expect(filesOf(piece, [rest, nested, named, again], samples)).toEqual(expected.map(pathOf));
  });
});

test('the regular suite has every file that is not named *.long.test.ts, and no other', async () => {
  expect(await listedByVitest({})).toEqual(regular);
});

test('every test file is in a project of the long run', async () => {
  expect(await listedByVitest({ TSFLANNEL_TEST_LONG: '1', TSFLANNEL_TEST_GUEST: '1' })).toEqual(files);
});

test('a long-only file on the command line is found, even in a project that only the long run has', async () => {
  const named = ['test/docker/ports.long.test.ts', 'test/lab/soak/soak.long.test.ts'];
  expect(await listedByVitest({}, `./${named[0]}`, join(root, 'test/lab/soak'))).toEqual(named);
});

test('a file on the command line that needs the guest says how to run it', async () => {
  const [file = ''] = filesNamed('guest/').filter((each) => !covers('guest/vm/', each));
  const running = promisify(execFile)(process.execPath, ['node_modules/vitest/vitest.mjs', 'run', file], {
    cwd: root,
    env: { PATH: process.env['PATH'] },
  });
  await expect(running).rejects.toMatchObject({
    code: 1,
    stderr: expect.stringMatching(`only inside test/guest/run.sh[^]*test/long.sh ${file}\n$`),
  });
});

test('--project with the name of a layer includes its files that need a process each', async () => {
  const listed = await listedByVitest({}, '--project=unit', '--project=integration');
  const names = ['integration/', 'released/log', 'released/stored/', 'released/surface', 'unit/'];
  expect(listed).toEqual(regular.filter((file) => names.some((name) => covers(name, file))));
});

test('every test file is in a piece, so that no long-only file or step is left out', () => {
  const inPieces = new Set(PIECES.flatMap((piece) => filesOf(piece, PIECES, files)));
  expect(files.filter((file) => !inPieces.has(file))).toEqual([]);
});

test('every piece has its own name and at least one file, without which Vitest would run all', () => {
  const names = PIECES.map(({ name }) => name);
  expect(names).toEqual([...new Set(names)]);
  expect(PIECES.filter((piece) => filesOf(piece, PIECES, files).length === 0)).toEqual([]);
});

test('no path of a test file contains another, which Vitest would select with it', () => {
  expect(files.filter((file) => files.some((other) => other !== file && file.includes(other)))).toEqual([]);
});

test('every file, folder and wrapper in the table exists', () => {
  const names = PIECES.flatMap((piece) => [
    ...(piece.files ?? []),
    ...(piece.repeats ?? []),
    ...Object.keys(piece.longOnly ?? {}),
  ]);
  expect(names.filter((name) => filesNamed(name).length === 0)).toEqual([]);
  const wrappers = PIECES.flatMap(({ wrapper }) => wrapper ?? []);
  expect(wrappers.filter((wrapper) => !existsSync(join(root, wrapper)))).toEqual([]);
});

test('what the table lists as long-only is named *.long.test.ts', () => {
  const names = PIECES.flatMap((piece) => Object.keys(piece.longOnly ?? {}));
  expect(names.filter((name) => !filesNamed(name).some(isLongOnly))).toEqual([]);
});

test('every test that stands for a long-only file is in the regular suite', () => {
  const names = PIECES.flatMap((piece) => Object.values(piece.longOnly ?? {}).flat());
  expect(names.filter((name) => !filesNamed(name).some((file) => regular.includes(file)))).toEqual([]);
});

test('long-only steps are listed with the piece that runs their file', () => {
  const misplaced = PIECES.flatMap((piece) =>
    Object.keys(piece.longSteps ?? {}).filter(
      (name) => !filesOf(piece, PIECES, files).some((file) => covers(name, file)),
    ),
  );
  expect(misplaced).toEqual([]);
});

test('every need is a function of deploy/prepare/prepare.sh', () => {
  const script = readFileSync(join(root, 'deploy/prepare/prepare.sh'), 'utf8');
  const needs = PIECES.flatMap((piece) => piece.needs ?? []);
  expect(needs.filter((need) => !script.includes(`\n${need}() {`))).toEqual([]);
});
