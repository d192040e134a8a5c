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
  ['without a filter, the run skips what it does not select', [], [], [SLOW, LONG]],
  ['a folder only narrows the run', ['test/docker'], [], [SLOW, LONG]],
  ['a file that no filter matches is not reported as skipped', [FAST], [], []],
  ['a named file runs although it is not selected', [SLOW], [SLOW], []],
  ['a named long-only file runs', [LONG], [LONG], []],
  ['a part of a path adds no long-only file if it matches a regular one', ['SLOW'], [SLOW], [LONG]],
  ['each filter counts by itself', ['test/docker', 'slow-hosts'], [LONG], [SLOW]],
])('%s', (_, filters, named, excluded) => {
  expect(planRun([FAST, SLOW, LONG], { selections, hasLongOnlyFiles: false, filters })).toEqual({
    named,
    excluded,
    skipped: excluded.filter((file) => file !== LONG),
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
