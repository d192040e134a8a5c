/** The last line and the exit code of a real Vitest run of a small suite. */
import { spawnSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { repository } from '../support/packages.ts';
import { temporaryDirectory } from '../support/temporary-directory.ts';

const SUITE = {
  'vitest.config.mjs': `
    import { ProjectOrder } from '${join(repository, 'test/support/sequencer.ts')}';
    const projects = ['unit', 'lab'].map((name) => ({ test: { name, globals: true, include: [name + '.js'] } }));
    export default { test: { projects, sequence: { sequencer: ProjectOrder } } };`,
  'unit.js': `
    test('passes', () => {});
    test('lacks a program', ({ skip }) => skip('needs fish'));
    test.skip('gives no reason', () => {});`,
  'lab.js': `test('passes', () => {});`,
};

test.each([
  ['the full run counts every skipped test as failed', '', '2 passed, 2 failed'],
  [
    'the quick run accepts only a skip with a reason',
    '1',
    '1 passed, 1 failed, 1 skipped file, 1 skipped test',
  ],
])('%s', (_, quick, lastLine) => {
  const cwd = temporaryDirectory();
  for (const [name, text] of Object.entries(SUITE)) writeFileSync(join(cwd, name), text);
  const reporter = join(repository, 'test/support/summary-reporter.ts');
  const { status, stdout } = spawnSync(
    join(repository, 'node_modules/.bin/vitest'),
    ['run', '--reporter', reporter],
    {
      cwd,
      env: { PATH: process.env['PATH'], TSFLANNEL_TEST_QUICK: quick },
      encoding: 'utf8',
    },
  );
  expect([status, stdout.trimEnd().split('\n').at(-1)]).toEqual([1, lastLine]);
  expect(stdout).toContain('lacks a program (needs fish)');
});
