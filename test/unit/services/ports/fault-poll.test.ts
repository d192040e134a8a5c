import { expect, onTestFinished, test, vi } from 'vitest';
import { FaultPoll } from '../../../../src/services/ports/fault-poll.ts';
import { planOf } from './samples.ts';

test.each([
  [3, 13],
  [500, 1],
])('each of %i entry hosts queries a target host %i times in a minute', async (entryCount, queries) => {
  const { targets } = planOf(['80', 'all', [2]], []);
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const query = vi.fn(async () => []);
  await using poll = new FaultPoll(
    query,
    () => undefined,
    (error) => expect.unreachable(String(error)),
  );
  poll.watch(targets, entryCount);
  await vi.advanceTimersByTimeAsync(61_000);
  expect(query).toHaveBeenCalledTimes(queries);
});
