import { expect, test } from 'vitest';
import { compareVersions, isVersion } from '../../../src/api/versions.ts';

test('versions are ordered by their numbers, and a pre-release precedes its release', () => {
  const ordered = ['0.9.0', '0.9.10', '0.10.0', '1.0.0-beta', '1.0.0-rc.2', '1.0.0-rc.10', '1.0.0', '1.0.1'];
  for (const [i, a] of ordered.entries())
    for (const [j, b] of ordered.entries())
      expect(Math.sign(compareVersions(a, b)), `${a} and ${b}`).toBe(Math.sign(i - j));
});

test('two builds of one version are equally new', () => {
  expect(compareVersions('1.0.0+deb-1', '1.0.0')).toBe(0);
});

test.each([null, '', 'latest', '1.0', '1.0.0 and more'])('%j is not a version', (text) => {
  expect(isVersion(text)).toBe(false);
});
