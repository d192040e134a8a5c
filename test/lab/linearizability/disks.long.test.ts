/**
 * Real members whose disks fail. A voter whose disk was replaced, or rolled back to an older copy, has forgotten what it
 * acknowledged. With a voter that never knew it, it could form a quorum in which an acknowledged write is lost, so its
 * peers must refuse it before it answers anybody.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { expect, it } from 'vitest';
import { Random } from '../../../raft/sim/random.ts';
import { GET, put } from '../../support/linearizability/clients.ts';
import { verdictOn } from '../../support/linearizability/verdict.ts';
import { Cluster } from './cluster.ts';
import { Operator } from './operator.ts';

const [KNOWS, FORGETS, NEVER_KNEW] = [1, 2, 3];

// The tests mostly wait, so they run at the same time.
it.concurrent.each([
  { disk: 'an empty disk', mode: 'create' as const },
  { disk: 'an older copy of its disk', mode: 'open' as const },
])('a voter with $disk is rejected, and acknowledged writes are kept', async ({ mode }) => {
  await using cluster = await Cluster.create({ voters: 3 });
  const clients = cluster.clients(new Random(1));
  await cluster.kill(FORGETS);
  await cluster.keepDisk(FORGETS);
  cluster.start(FORGETS, 'open');
  await cluster.settled(cluster.ids);
  // NEVER_KNEW must lead, so that acknowledgements tell it how far the disk of FORGETS has come.
  await new Operator(cluster, new Random(1)).handOver(NEVER_KNEW);
  await clients.untilDone('a', put(1));
  await cluster.settled(cluster.ids);

  await cluster.cut((from, to) => from === NEVER_KNEW || to === NEVER_KNEW);
  await clients.of(KNOWS, FORGETS).untilDone('a', put(2));
  await cluster.kill(FORGETS);
  await cluster.kill(KNOWS);
  if (mode === 'create') await cluster.loseDisk(FORGETS);
  else await cluster.exchangeDisk(FORGETS);
  await cluster.cut(() => false);
  cluster.start(FORGETS, mode);

  const abort = new AbortController();
  const read = clients.of(FORGETS, NEVER_KNEW).untilDone('b', GET, abort.signal);
  const found = await Promise.race([cluster.ended(FORGETS), read.then((value) => `it was read as ${value}`)]);
  abort.abort();
  expect(found).toMatch(/RolledBackError: the storage of replica 2 is at write .* older copy/);

  cluster.start(KNOWS, 'open');
  expect(await clients.of(KNOWS, NEVER_KNEW).untilDone('c', GET)).toBe(2);
  expect(verdictOn(clients.history)).toBe('linearizable');
});

/** Each fault strikes one member. All members run again afterwards. */
const FAULTS = {
  kill: async (cluster, id) => {
    await cluster.kill(id);
    cluster.start(id, 'open');
  },
  pause: async (cluster, id) => {
    cluster.pause(id);
    await delay(1_500);
    cluster.resume(id);
  },
  'slow disk': async (cluster, id) => {
    for (let n = 0; n < 10; n++) await cluster.hangDisk(id, 150);
  },
  'full disk': async (cluster, id) => {
    await cluster.fillDisk(id);
    expect(await cluster.ended(id)).toContain('cannot write the Raft database');
    await cluster.emptyDisk(id);
    cluster.start(id, 'open');
  },
  'older copy of the disk': async (cluster, id) => {
    cluster.pause(id);
    await cluster.keepDisk(id);
    cluster.resume(id);
    await cluster.seenByPeers(id);
    await cluster.kill(id);
    await cluster.exchangeDisk(id);
    cluster.start(id, 'open');
    expect(await cluster.ended(id)).toContain('RolledBackError');
    await cluster.exchangeDisk(id);
    cluster.start(id, 'open');
  },
} satisfies Record<string, (cluster: Cluster, id: number) => Promise<void>>;

const ROUNDS_OF_EACH = process.env['TSFLANNEL_TEST_LONG'] === '1' ? 4 : 1;

it.concurrent('no acknowledged write is lost, whatever happens to one member and its disk', async () => {
  await using cluster = await Cluster.create({ voters: 3, hasOwnDisks: true });
  const random = new Random(1);
  const clients = cluster.clients(random.fork());
  for (let round = 0; round < ROUNDS_OF_EACH; round++) {
    for (const strike of Object.values(FAULTS)) {
      const end = new AbortController();
      const running = clients.run(3, 2, end.signal);
      await strike(cluster, random.pick(cluster.ids) ?? 1);
      end.abort();
      await running;
      await cluster.settled(cluster.ids);
    }
  }
  await clients.readAll();
  expect(verdictOn(clients.history)).toBe('linearizable');
});
