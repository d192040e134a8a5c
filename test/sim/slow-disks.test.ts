/** Elections with the default timeouts on disks that stay slow, in virtual time. */
import { expect, it } from 'vitest';
import { raftOptions } from '../../raft/core/options.ts';
import { SimulatedCluster } from '../../raft/sim/cluster.ts';
import { Random } from '../../raft/sim/random.ts';
import { RegisterMachine } from '../../raft/sim/register-machine.ts';
import { CALM_NETWORK } from '../../raft/sim/swarm.ts';

const SEEDS = 9;
const GIVE_UP_MS = 120_000;

/** The time until voters with these sync times commit an entry of a new leader. Null stands for a voter that is off. */
function electionMs(seed: number, syncTimes: readonly (number | null)[]): number {
  const cluster = new SimulatedCluster(
    {
      voters: syncTimes.length,
      learners: 0,
      options: raftOptions(),
      network: CALM_NETWORK,
      disk: { hasDatabase: false, writeMsMin: 1, writeMsMax: 10, stallProbability: 0, stallMs: 0 },
      snapshotEntries: 100,
      snapshotPieceMsMax: 0,
      drainsLate: false,
    },
    { machine: () => new RegisterMachine(), tampering: {}, onTrace: () => {} },
    new Random(seed),
  );
  for (const [index, replica] of cluster.up.entries()) {
    const syncMs = syncTimes[index] ?? null;
    if (syncMs === null) replica.crash();
    else replica.disk.syncMs = syncMs;
  }
  const { timeline, checker } = cluster;
  while (checker.facts.lastCommitted.index === 1 && timeline.now < GIVE_UP_MS)
    timeline.runUntil(timeline.now + 10);
  return timeline.now;
}

it.each([
  { syncTimes: [0, 0, null], medianMs: 2_000 },
  { syncTimes: [600, 600, 600], medianMs: 10_000 },
  { syncTimes: [600, 600, null], medianMs: 10_000 },
  { syncTimes: [2_000], medianMs: 10_000 },
  { syncTimes: [2_000, 2_000, 2_000], medianMs: 30_000 },
  { syncTimes: [0, 2_000, null], medianMs: 20_000 },
  { syncTimes: [0, 0, 2_000, 2_000, 2_000], medianMs: 20_000 },
])('voters whose syncs take $syncTimes ms elect a leader', ({ syncTimes, medianMs }) => {
  const times = Array.from({ length: SEEDS }, (_, seed) => electionMs(seed, syncTimes)).sort((a, b) => a - b);
  expect(times[Math.floor(SEEDS / 2)]).toBeLessThan(medianMs);
  expect(times.at(-1)).toBeLessThan(GIVE_UP_MS);
});
