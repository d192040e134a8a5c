import { expect, test } from 'vitest';
import { becomes } from '../support/eventually.ts';
import { containing, matches } from '../support/expected.ts';

test.each([
  [{ a: 1, b: { c: 2, d: 3 } }, { b: { c: 2 } }, true],
  [{ a: 1 }, { a: 1, b: 2 }, false],
  [null, {}, false],
  [{}, { a: null }, false],
  [[{ a: 1, b: 2 }], [{ a: 1 }], true],
  [[1, 2], [1], false],
  [[1, 2], [2, 1], false],
  ['vpn0 is down', 'vpn0', false],
  ['vpn0 is down', /^vpn\d/, true],
  [undefined, /undefined/, false],
  ['at (10.0.0.1)', containing('(10.0.0.1)'), true],
  ['10x0', containing('10.0'), false],
  [new Set([1]), new Set([2]), false],
  [{ a: [1, 2] }, { a: expect.arrayContaining([2]) }, true],
  [{ a: [1, 2] }, { a: expect.not.arrayContaining([2]) }, false],
])('whether %o matches %o is %s', (actual, expected, result) => {
  expect(matches(actual, expected)).toBe(result);
});

test('becomes reads again after an error or another value, and resolves with the value that matches', async () => {
  const reads = [
    () => Promise.reject(new Error('no agent')),
    async () => 'starting',
    async () => 'ready now',
  ];
  expect(await becomes('the state', async () => reads.shift()?.(), /ready/)).toBe('ready now');
});

test('becomes accepts undefined as the expected value', async () => {
  await expect(becomes('the entry', () => undefined, undefined, 0)).resolves.toBeUndefined();
});

test('becomes fails with the expected value and the same fields of the last read', async () => {
  const read = () => ({ health: 'degraded', version: '1' });
  await expect(becomes('the status', read, { health: 'healthy' }, 0)).rejects.toThrow(
    "the status: not within 0 ms\nexpected { health: 'healthy' }\nbut read { health: 'degraded' }",
  );
});
