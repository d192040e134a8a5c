import { expect, test } from 'vitest';
import { problem } from '../../../../src/api/problems/catalogue.ts';
import { Backoff } from '../../../../src/runtime/networks/backoff.ts';

type Action = 'create' | 'remove';
const FAILED = problem('network-change-failed', { name: 'shop', action: 'create', reason: 'no' });

/** Makes each attempt as early as it may, and returns the seconds that it waited after each. */
function pauses(
  backoff: Backoff,
  actions: readonly Action[],
  failure: typeof FAILED | null = null,
): number[] {
  let nowMs = 0;
  return actions.map((action) => {
    const beganMs = nowMs;
    backoff.record(action, failure, nowMs);
    while (!backoff.isDue(nowMs)) nowMs += 1_000;
    return (nowMs - beganMs) / 1_000;
  });
}

const repeated = (count: number, ...actions: Action[]): Action[] => Array(count).fill(actions).flat();

test('a repair that does not last is made five times at once, then with growing pauses, and is reported', () => {
  const backoff = new Backoff();
  expect(pauses(backoff, repeated(11, 'create'))).toEqual([0, 0, 0, 0, 0, 5, 10, 20, 40, 60, 60]);
  expect(backoff.problem('shop', 195_000)).toMatchObject({ code: 'network-repair-repeats' });
});

test('a network that is recreated again and again exists during the pauses', () => {
  expect(pauses(new Backoff(), repeated(7, 'remove', 'create')).slice(-4)).toEqual([0, 5, 0, 10]);
});

test('a removal that Docker ignores is paced too', () => {
  expect(pauses(new Backoff(), repeated(8, 'remove')).slice(-2)).toEqual([5, 10]);
});

test('a failure is reported and causes a pause at once', () => {
  const backoff = new Backoff();
  expect([pauses(backoff, ['create'], FAILED), backoff.problem('shop', 0)]).toEqual([[5], FAILED]);
});

test('repairs at long intervals are neither delayed nor reported', () => {
  const backoff = new Backoff();
  for (let nowMs = 0; nowMs < 600_000; nowMs += 60_000) {
    backoff.record('create', null, nowMs);
    expect([backoff.isDue(nowMs), backoff.problem('shop', nowMs)]).toEqual([true, null]);
  }
});
