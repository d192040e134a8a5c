import { readdirSync } from 'node:fs';
import { expect, test } from 'vitest';
import { PROGRAM, previousRelease, releasedFile } from '../support/releases/previous.ts';
import { ALL_RELEASES, OLDEST_SUPPORTED, RELEASES } from '../support/releases/releases.ts';

test('every recorded release is listed', () => {
  expect(ALL_RELEASES.toSorted()).toEqual(
    readdirSync(new URL('../released/releases', import.meta.url)).sort(),
  );
});

test.each(RELEASES)('the baseline %s is named after the version of its build', (release) => {
  const { version } = JSON.parse(releasedFile(release, 'package.json'));
  expect(release).toBe(version);
});

test('the regular suite upgrades from the newest release only once the program has changed', () => {
  const before = RELEASES.at(-2) ?? OLDEST_SUPPORTED;
  const newest = RELEASES.at(-1) ?? '';
  const program = releasedFile(newest, PROGRAM);
  expect(previousRelease(program)).toBe(before);
  expect(previousRelease(`${program};`)).toBe(newest);
});
