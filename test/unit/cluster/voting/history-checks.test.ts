/** Which comparisons of histories permit a learner's promotion, and for how long. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import type { LearnerVerdict } from '../../../../src/cluster/trust/learner-history.ts';
import { HistoryChecks } from '../../../../src/cluster/voting/history-checks.ts';

const learner = toReplicaId(2);

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

/** Checks whose comparisons end with these verdicts in turn. The first has ended. */
async function checksWith(...verdicts: LearnerVerdict[]): Promise<HistoryChecks> {
  const checks = new HistoryChecks({
    compare: async () => verdicts.shift() ?? expect.unreachable('one comparison too many'),
    onResult: () => undefined,
    onPassedOver: () => undefined,
    onError: (error) => expect.unreachable(String(error)),
  });
  expect(checks.permits([learner])).toBe(false);
  await vi.advanceTimersByTimeAsync(0);
  return checks;
}

test('a comparison permits a promotion for ten seconds, and is then repeated', async () => {
  const checks = await checksWith('same', 'diverged');
  await vi.advanceTimersByTimeAsync(9_999);
  expect(checks.permits([learner])).toBe(true);

  await vi.advanceTimersByTimeAsync(1);
  expect(checks.permits([learner])).toBe(false);
  await vi.advanceTimersByTimeAsync(0);
  expect(checks.isPassedOver(learner)).toBe(true);
});

test.for(['diverged', 'undecided'] as const)(
  'a learner with the verdict %s is passed over, and compared again after a pause',
  async (verdict) => {
    const checks = await checksWith(verdict, 'same');
    checks.review([learner]);
    await vi.advanceTimersByTimeAsync(30_000);
    expect(checks.isPassedOver(learner)).toBe(true);

    checks.review([learner]);
    await vi.advanceTimersByTimeAsync(0);
    expect(checks.permits([learner])).toBe(true);
  },
);
