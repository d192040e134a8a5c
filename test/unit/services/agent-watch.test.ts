import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { type WatchingReplica, watchAgents } from '../../../src/services/catalog/liveness/agent-watch.ts';

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

/** Learner 2 of a cluster with the voter 1, in which all hosts have containers, or else are target hosts. */
function watch(hosts = 3, areTargets = false) {
  const ids = Array.from({ length: hosts }, (_, place) => place + 1);
  const stopped = new Set<number>();
  const ask = vi.fn(async (_to: number, { replicas }: { replicas: readonly number[] }) => {
    const known = replicas.filter((id) => !stopped.has(id)).map((replica) => ({ replica }));
    return stopped.has(1) ? undefined : { kind: 'whereabouts', known };
  });
  const replica = {
    id: 2,
    raft: { leader: 1 },
    state: {
      names: new Map(areTargets ? [] : ids.map((id) => [`host-${id}`, []])),
      ports: areTargets ? [{ to: ids.map((id) => `host-${id}`) }] : [],
      labels: new Map(),
      members: new Map(ids.map((id) => [`host-${id}`, { nodeId: `host-${id}`, replicaId: id }])),
    },
    peers: () => [{ replica: 1, connected: !stopped.has(1) }],
    ask,
  } as unknown as WatchingReplica;
  const changes: string[] = [];
  const agents = watchAgents(
    () => replica,
    (gone) => changes.push([...gone].join()),
    expect.unreachable as () => void,
  );
  onTestFinished(() => agents[Symbol.asyncDispose]());
  return { stopped, changes, ask };
}

test('an agent counts as gone after 20 seconds, and no longer once it is back', async () => {
  const { stopped, changes } = watch();
  stopped.add(3);
  await vi.advanceTimersByTimeAsync(20_000);
  expect(changes).toEqual(['host-3']);
  stopped.clear();
  await vi.advanceTimersByTimeAsync(5_000);
  expect(changes).toEqual(['host-3', '']);
});

test('the agent of a target host counts as gone, also if none of its containers has a DNS name', async () => {
  const { stopped, changes } = watch(3, true);
  stopped.add(3);
  await vi.advanceTimersByTimeAsync(20_000);
  expect(changes).toEqual(['host-3']);
});

test('short restarts of an agent do not count, however many', async () => {
  const { stopped, changes } = watch();
  for (let restart = 0; restart < 10; restart++) {
    stopped.add(3);
    await vi.advanceTimersByTimeAsync(12_000);
    stopped.clear();
    await vi.advanceTimersByTimeAsync(6_000);
  }
  expect(changes).toEqual([]);
});

test('without a leader, a learner does not take other learners for gone', async () => {
  const { stopped, changes } = watch();
  stopped.add(1);
  await vi.advanceTimersByTimeAsync(60_000);
  expect(changes).toEqual(['host-1']);
});

test('500 learners together send the leader fewer than 20 requests a second', async () => {
  const { stopped, changes, ask } = watch(500);
  stopped.add(499);
  await vi.advanceTimersByTimeAsync(3_600_000);
  expect(changes).toEqual(['host-499']);
  expect((500 * ask.mock.calls.length) / 3_600).toBeLessThan(20);
});
