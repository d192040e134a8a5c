import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import { TokenBucket, TokenBuckets } from '../../../raft/token-bucket.ts';

const options = { burst: 5, intervalMs: 100, keysMax: 3 };

it('the token bucket allows a burst, then one request per interval', async () => {
  const gaps = fc.array(fc.oneof(fc.constant(0), fc.integer({ min: 0, max: 250 })), {
    minLength: 50,
    maxLength: 200,
  });
  await fc.assert(
    fc.property(gaps, (all) => {
      const pace = new TokenBuckets(options);
      const taken: number[] = [];
      let nowMs = 7;
      for (const gap of all) {
        nowMs += gap;
        const waitMs = pace.waitMs('a', nowMs);
        const isTaken = pace.tryTake('a', nowMs);
        expect(isTaken).toBe(waitMs === 0);
        if (isTaken) taken.push(nowMs);
        else expect(new TokenBuckets(options).tryTake('a', nowMs)).toBe(true);
      }
      // The first events pass at once, and no window has more than its length allows.
      expect(taken.slice(0, 5)).toHaveLength(5);
      const isTooMany = (startMs: number, from: number): boolean =>
        taken
          .slice(from)
          .some((endMs, count) => count + 1 > options.burst + (endMs - startMs) / options.intervalMs);
      expect(taken.filter(isTooMany)).toEqual([]);
    }),
  );
});

it('the token bucket reports a wait time after which a request succeeds', () => {
  const pace = new TokenBuckets(options);
  while (pace.tryTake('a', 0));
  const waitMs = pace.waitMs('a', 0);
  expect(waitMs).toBe(100);
  expect([pace.tryTake('a', waitMs - 1), pace.tryTake('a', waitMs)]).toEqual([false, true]);
});

it('token buckets are independent per key, and the least recently used key is evicted', () => {
  const pace = new TokenBuckets(options);
  for (const key of ['a', 'b', 'c', 'd']) while (pace.tryTake(key, 0));
  expect(pace.waitMs('a', 0), 'forgotten').toBe(0);
  expect(pace.waitMs('d', 0)).toBeGreaterThan(0);
  expect(pace.tryTake('e', 0)).toBe(true);
});

it('the token bucket reserves future tokens and reports when each may be used', () => {
  const bucket = new TokenBucket({ burst: 3, intervalMs: 100 });
  expect([0, 0, 0, 0, 0].map(() => bucket.take(1_000))).toEqual([0, 0, 0, 100, 200]);
  expect(bucket.take(10_000)).toBe(0);
});
