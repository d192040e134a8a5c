/** Which test files a run has, by its selections and the filters on its command line. */
import { expect, test } from 'vitest';
import { repository } from '../support/repository.ts';
import { planRun } from '../support/vitest/run-plan.ts';
import { parseSelections, SELECTIONS } from '../support/vitest/selection.ts';
import { covers, isLongOnly, testFiles } from '../support/vitest/test-files.ts';

const FAST = 'test/docker/fast.test.ts';
const SLOW = 'test/docker/slow.test.ts';
const LONG = 'test/docker/slow-hosts.long.test.ts';
const selections = [{ include: ['docker/'], exclude: ['docker/slow'], leftOut: 'the slower test files' }];

test.each([
  ['without a filter, the run skips what it does not select', [], { named: [], skipped: [SLOW] }],
  ['a folder only narrows the run', ['test/docker'], { named: [], skipped: [SLOW] }],
  ['a file that no filter matches is not reported as skipped', [FAST], { named: [], skipped: [] }],
  ['a named file runs although it is not selected', [SLOW], { named: [SLOW], skipped: [] }],
  ['a named long-only file runs', [LONG], { named: [LONG], skipped: [] }],
  [
    'a part of a path adds no long-only file if it matches a regular one',
    ['SLOW'],
    { named: [SLOW], skipped: [] },
  ],
  ['each filter counts by itself', ['test/docker', 'slow-hosts'], { named: [LONG], skipped: [SLOW] }],
])('%s', (_, filters, expected: { named: readonly string[] }) => {
  expect(planRun([FAST, SLOW, LONG], { selections, hasLongOnlyFiles: false, filters })).toEqual({
    ...expected,
    excluded: [SLOW, LONG].filter((file) => !expected.named.includes(file)),
  });
});

test('every name in a selection is that of a regular test file or of its folder', () => {
  const regular = testFiles(repository).filter((file) => !isLongOnly(file));
  const names = Object.values(SELECTIONS).flatMap(({ include, exclude }) => [...include, ...exclude]);
  expect(names.filter((name) => !regular.some((file) => covers(name, file)))).toEqual([]);
});

test('a mistyped selection is an error, and not the full run', () => {
  expect(() => parseSelections('default,quik')).toThrow('There is no selection "quik"');
});
