/** Real agents whose databases have a later term than the cluster's. */
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { toTerm } from '../../../../raft/core/types.ts';
import { LevelStorage } from '../../../../raft/index.ts';
import { becomes, passes } from '../../../support/eventually.ts';
import { replicaOf } from '../../../support/in-process/agents.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';

async function stopInTerm(host: TestHost, term: number): Promise<void> {
  const { clusterId, replicaId } = host.agent.cluster.membership;
  await host.stop();
  await using storage = await LevelStorage.open(join(host.dataDir, 'raft'), {
    cluster: clusterId,
    replica: replicaId,
  });
  const hardState = { ...(await storage.load()).hardState, term: toTerm(term), vote: null };
  await storage.write({ hardState, entries: [], truncateFrom: null, snapshot: null, compactTo: null });
}

function follows(host: TestHost, leader: TestHost): Promise<unknown> {
  return becomes(`the leader of ${host.name}`, () => host.status(), {
    health: 'healthy',
    raft: { leader: { name: leader.name } },
  });
}

test('a learner in a slightly later term follows, and one in the last term does after the advised rejoin', async () => {
  const { voter, learner } = await testCluster(['voter', 'learner']);
  await stopInTerm(learner, replicaOf(voter).raft.term + 3);
  await learner.start();
  await follows(learner, voter);

  const { term } = replicaOf(voter).raft;
  await stopInTerm(learner, Number.MAX_SAFE_INTEGER);
  await learner.start();
  const fix = expect.stringContaining('Run "tsflannel rejoin" on learner.');
  await passes('the voter reports the term', async () =>
    expect(await voter.problems()).toContainEqual(expect.objectContaining({ code: 'learner-claim', fix })),
  );
  await learner.rejoin();
  await follows(learner, voter);
  await follows(voter, voter);
  expect(replicaOf(voter).raft.term).toBe(term);
});

test('recover restarts a cluster whose term is at its limit, and the other hosts join with their subnets', async () => {
  const { voter, learner } = await testCluster(['voter', 'learner']);
  const { subnet } = learner;
  for (const host of [learner, voter]) await stopInTerm(host, Number.MAX_SAFE_INTEGER);
  const { token } = await voter.json('recover --force-new-cluster --yes');
  await voter.start();
  await learner.join(token, voter);
  await follows(learner, voter);
  expect(learner.subnet).toBe(subnet);
});
