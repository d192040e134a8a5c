/** The failure tolerance that `status` reports while the voters change. */
import { expect, test } from 'vitest';
import { votingState } from '../../../../src/agent/operations/cluster/voting.ts';
import type { Replica } from '../../../../src/cluster/replica.ts';

/** The leader, replica 1, of a cluster in which all replicas are connected to each other. */
function leaderWith(voters: number[], outgoing: number[]): Replica {
  return {
    id: 1,
    raft: { leader: 1, configuration: { voters, outgoing, learners: [] } },
    leadership: { blocked: new Map() },
    hears: (replica: number) => replica !== 1,
    ask: async (_: number, { replicas }: { replicas: number[] }) => ({
      kind: 'whereabouts',
      known: replicas.map((replica) => ({ replica })),
    }),
  } as unknown as Replica;
}

test.each([
  { outgoing: [], voters: [1, 2, 3], tolerated: 1 },
  { outgoing: [1], voters: [1, 2, 3], tolerated: 0 },
  { outgoing: [1, 2, 3], voters: [1], tolerated: 0 },
  { outgoing: [1, 2, 3], voters: [1, 2, 4], tolerated: 1 },
  { outgoing: [1, 2, 3], voters: [1, 2, 3, 4, 5], tolerated: 1 },
])('$tolerated of the voters $voters may fail while $outgoing are outgoing', async (change) => {
  const state = await votingState(leaderWith(change.voters, change.outgoing));
  expect(state?.failureTolerance).toBe(change.tolerated);
});
