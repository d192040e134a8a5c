/** When the leader's duties run. */
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { type DutyReplica, startLeaderDuties } from '../../../../src/cluster/leader/leader.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { changeEvents } from '../fixtures.ts';

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

function start(role: string, learners: number) {
  const { onChange, notify } = changeEvents();
  const performDuties = vi.fn(async () => undefined);
  const raft = { role, configuration: { learners: new Array(learners) } };
  const replica = { raft, onChange, leadership: { performDuties, voterChanges: {} } };
  startLeaderDuties(replica as unknown as DutyReplica, recordingLog().log);
  return { raft, notify, performDuties };
}

it('sets a timer only while the replica leads', async () => {
  const { raft, notify, performDuties } = start('follower', 0);
  await vi.advanceTimersByTimeAsync(10);
  expect(vi.getTimerCount()).toBe(0);

  raft.role = 'leader';
  notify();
  await vi.advanceTimersByTimeAsync(1_500);
  expect(performDuties).toHaveBeenCalledTimes(2);

  raft.role = 'follower';
  await vi.advanceTimersByTimeAsync(1_000);
  expect(vi.getTimerCount()).toBe(0);
});

it.each([
  [49, 60],
  [50, 30],
  [4_000, 12],
])('with %i learners, runs %i times a minute, and at once after a change', async (learners, passes) => {
  const { notify, performDuties } = start('leader', learners);
  await vi.advanceTimersByTimeAsync(59_500);
  expect(performDuties).toHaveBeenCalledTimes(passes);
  notify();
  await vi.advanceTimersByTimeAsync(1);
  expect(performDuties).toHaveBeenCalledTimes(passes + 1);
});
