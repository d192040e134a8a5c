/**
 * Real processes on real disks and sockets, under packet loss, kills, stops and partitions, with clients that record
 * what they see. Their history must be linearizable, nothing acknowledged may be lost, and all members must end equal.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { describe, expect, it, vi } from 'vitest';
import { Random } from '../../../raft/sim/random.ts';
import { GET, type History, put } from '../../support/linearizability/clients.ts';
import { verdictOn } from '../../support/linearizability/verdict.ts';
import { SEED } from '../../support/seed.ts';
import { Cluster } from './cluster.ts';
import { Nemesis } from './nemesis.ts';
import { Operator } from './operator.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
/** The shortest time with faults. */
const RUN_MS = LONG ? 150_000 : 7_000;
const WRITERS = 5;
const READERS = 4;

it('a paused and partitioned leader serves no stale reads', async () => {
  await using cluster = await Cluster.create({ voters: 3 });
  const clients = cluster.clients(new Random(1));
  await clients.untilDone('a', put(1));
  const leader = await cluster.settled(cluster.ids);
  await cluster.cut((from, to) => from === leader || to === leader);
  cluster.pause(leader);
  const others = cluster.ids.filter((id) => id !== leader);
  await clients.of(...others).untilDone('a', put(2));
  // The read waits in the pipe of the stopped process, which still believes that it leads when it resumes.
  const once = new AbortController();
  const read = clients.of(leader).perform('b', GET, once.signal);
  once.abort();
  cluster.resume(leader);
  await read;
  expect(verdictOn(clients.history)).toBe('linearizable');
});

if (LONG)
  describe('an injected bug in the cluster members', () => {
    it('is detected when a follower serves a stale read', async () => {
      await using cluster = await Cluster.create({ voters: 3, mistake: 'stale-reads' });
      const clients = cluster.clients(new Random(1));
      await clients.of(...cluster.ids).untilDone('a', put(1));
      const leader = await cluster.settled(cluster.ids);
      const [stale = 0, ...others] = cluster.ids.toSorted(
        (a, b) => Number(a === leader) - Number(b === leader),
      );
      await cluster.cut((from, to) => from === stale || to === stale);
      await clients.of(...others).untilDone('a', put(2));
      await clients.of(stale).untilDone('b', GET);
      expect(verdictOn(clients.history)).toMatch(/b: get x -> 1\n.*\n.*a: put x 1 .*\n.*a: put x 2 /);
    });

    it('is detected when an uncommitted write is acknowledged', async () => {
      await using cluster = await Cluster.create({ voters: 3, mistake: 'early-answers' });
      const clients = cluster.clients(new Random(1));
      const leader = await cluster.settled(cluster.ids);
      await cluster.cut((from, to) => from === leader || to === leader);
      await clients.of(leader).untilDone('a', put(1));
      await clients.of(...cluster.ids.filter((id) => id !== leader)).untilDone('b', GET);
      expect(verdictOn(clients.history)).toMatch(/b: get x -> null\n.*\n.*a: put x 1 /);
    });
  });

describe(`real members, TSFLANNEL_TEST_SEED=${SEED}`, () => {
  if (LONG)
    it.each([
      { lossPercent: 1, voters: 3 },
      { lossPercent: 5, voters: 5 },
      { lossPercent: 20, voters: 3 },
    ])('stay linearizable with $voters voters and $lossPercent % packet loss', async (options) => {
      const random = new Random(SEED + options.lossPercent);
      await using cluster = await Cluster.create(options);
      await strike(cluster, random, async () => cluster.ids);
    });

  it('stay linearizable with 5 % packet loss during membership and leader changes', async () => {
    const random = new Random(SEED);
    await using cluster = await Cluster.create({ lossPercent: 5, voters: 3, others: 2 });
    const operator = new Operator(cluster, random.fork());
    await strike(cluster, random, async (signal) => {
      const changes = operator.change([
        { voters: [1, 2, 3], learners: [4] },
        { voters: [1, 2, 3, 4], learners: [5] },
        { voters: [2, 3, 4], learners: [5] },
        { voters: [3, 4, 5], learners: [] },
      ]);
      await Promise.all([changes, operator.handOverNowAndThen(signal)]);
      await operator.handOver();
      return [3, 4, 5];
    });
  });
});

/** Runs clients, faults and `operate` at once, then checks the history. `operate` returns the members that remain. */
async function strike(
  cluster: Cluster,
  random: Random,
  operate: (signal: AbortSignal) => Promise<readonly number[]>,
): Promise<void> {
  const nemesis = new Nemesis(cluster, random.fork());
  const clients = cluster.clients(random.fork());
  const end = new AbortController();
  const { signal } = end;
  const { history } = clients;
  const operated = operate(signal);
  // A run proves something only if every kind of fault has happened and clients got answers, however slow the machine.
  const isEnough = (): boolean =>
    nemesis.hasUsedEveryKind && history.some(({ returned }) => returned !== null);
  const timer = delay(RUN_MS)
    .then(() => vi.waitUntil(isEnough, { timeout: 120_000 }))
    .finally(() => end.abort());
  await Promise.all([clients.run(WRITERS, READERS, signal), nemesis.run(signal), timer]);
  await cluster.heal();
  const members = await operated;
  await cluster.settled(members);
  await clients.readAll();
  await cluster.settled(members);

  expect(verdictOn(history), nemesis.log.join('\n')).toBe('linearizable');
  for (let n = 0; n < WRITERS; n++) expectCounted(history, `w${n}`);
  expect(cluster.failures()).toEqual([]);
}

/** Checks a client's counter: it includes every acknowledged increment, and may include those with an unknown outcome. */
function expectCounted(history: History, client: string): void {
  const key = `count/${client}`;
  const final = history.findLast((operation) => operation.client === 'reader' && operation.op.key === key);
  const adds = history.filter(({ op }) => op.kind === 'add' && op.key === key);
  const answered = adds.filter(({ returned }) => returned !== null).length;
  const counted = final?.returned?.result ?? 0;
  expect(counted, key).toBeGreaterThanOrEqual(answered);
  expect(counted, key).toBeLessThanOrEqual(adds.length);
}
