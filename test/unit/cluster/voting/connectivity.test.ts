/** How many voters may fail, given their sessions. */
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import { disconnectedPairs, failureTolerance } from '../../../../src/cluster/voting/connectivity.ts';

const upTo = (count: number) => Array.from({ length: count }, (_, at) => toReplicaId(at + 1));

/** The reports of `count` voters that are all connected, except for pairs such as `23`. */
function reports(count: number, apart: readonly string[] = []) {
  const isConnected = (a: number, b: number) => a !== b && !apart.includes([a, b].sort().join(''));
  return new Map(upTo(count).map((a) => [a, upTo(count).filter((b) => isConnected(a, b))]));
}

const tolerance = (count: number, ...apart: string[]) => failureTolerance(upTo(count), reports(count, apart));

test('a minority of fully connected voters may fail', () => {
  expect([0, 1, 2, 3, 4, 5, 7].map((count) => tolerance(count))).toEqual([0, 0, 0, 1, 1, 2, 3]);
});

test('a voter that is down, or two that cannot reach each other, lower the failure tolerance', () => {
  expect(tolerance(3, '13', '23')).toBe(0);
  expect(tolerance(3, '23')).toBe(0);
  expect(tolerance(5, '45')).toBe(1);
  expect(tolerance(5, '34', '35', '45')).toBe(0);
});

test('a session counts unless one end denies it, as a voter that is not responding does', () => {
  const [one, two, three] = [toReplicaId(1), toReplicaId(2), toReplicaId(3)];
  const unasked = reports(3);
  unasked.delete(three);
  expect(failureTolerance(upTo(3), unasked)).toBe(1);
  expect(failureTolerance(upTo(3), new Map([...unasked, [three, []]]))).toBe(0);
  expect(failureTolerance(upTo(3), new Map([[one, [two, three]]]))).toBe(0);
});

test('only running voters are reported as disconnected from each other', () => {
  expect(disconnectedPairs(upTo(3), reports(3, ['23']))).toEqual([[2, 3]]);
  expect(disconnectedPairs(upTo(3), reports(3, ['13', '23']))).toEqual([]);
});

test('after any tolerated failures a connected majority remains', async () => {
  const pair = fc.subarray(upTo(7), { minLength: 2, maxLength: 2 }).map((ends) => ends.join(''));
  const order = fc.shuffledSubarray(upTo(7), { minLength: 7 });
  await fc.assert(
    fc.property(fc.array(pair, { maxLength: 3 }), order, (apart, failing) => {
      const left = failing.slice(tolerance(7, ...apart));
      const groups = left.reduce<number[][]>(
        (all, id) => all.flatMap((group) => [group, [...group, id]]),
        [[]],
      );
      const isConnected = (group: number[]) =>
        !apart.some(([a, b]) => group.includes(Number(a)) && group.includes(Number(b)));
      expect(groups.some((group) => group.length >= 4 && isConnected(group))).toBe(true);
    }),
  );
});
