/** An only voter with 40 learners restarts, writes, and goes back to a VM snapshot. */
import { randomUUID } from 'node:crypto';
import { cpSync, rmSync } from 'node:fs';
import { expect, onTestFinished, test } from 'vitest';
import { EMPTY_STATE, MemoryStorage } from '../../../../raft/index.ts';
import { joinCluster } from '../../../../src/cluster/admission/admission-request.ts';
import { type JoinToken, parseToken } from '../../../../src/cluster/admission/token.ts';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { Replica, type ReplicaOptions } from '../../../../src/cluster/replica/replica.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { until } from '../../../support/eventually.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { present } from '../operations/spied-cluster.ts';

const LEARNERS = 40;

/** Admits a learner that will run only a replica, because 40 whole agents are too many for one process. */
async function admit(voter: TestHost, token: JoinToken, number: number): Promise<ReplicaOptions> {
  const identity = createIdentity();
  const address = toIp(`127.0.1.${number}`);
  const { endpoint } = present(voter.agent.cluster.replica?.knownVoters()[0]);
  const { kind: _, ...joined } = await joinCluster(
    {
      token,
      contacts: [endpoint],
      identity,
      requestId: randomUUID(),
      own: () => ({ local: address, announced: address }),
      accepts: () => null,
      name: `learner-${number}`,
      port: endpoint.port,
      role: 'learner',
    },
    AbortSignal.timeout(60_000),
  );
  return {
    identity,
    membership: { ...joined, state: 'member', announced: true },
    caKey: null,
    storage: new MemoryStorage(EMPTY_STATE),
    bind: { host: address, port: endpoint.port },
    address,
    founding: null,
    log: recordingLog().log,
    onFatal: (error) => expect.unreachable(error.message),
  };
}

test('an only voter with 40 learners sends no datagram for a write, and its rollback is detected', async () => {
  const { voter } = await testCluster(['voter']);
  const { token } = await voter.ask('tokenCreate', { role: 'learner', ttlMs: 600_000, uses: LEARNERS });
  const admitted = [];
  for (let number = 1; number <= LEARNERS; number++)
    admitted.push(await admit(voter, present(parseToken(token)), number));
  const learners = await Promise.all(admitted.map((options) => Replica.start(options)));
  for (const learner of learners) onTestFinished(() => learner.close());
  await until('all learners have the log', () =>
    learners.every(({ raft }) => raft.configuration.learners.length === LEARNERS),
  );

  const image = `${voter.dataDir}.image`;
  await voter.stop();
  cpSync(voter.dataDir, image, { recursive: true });
  await voter.start();
  const replica = present(voter.agent.cluster.replica);
  await until('all learners are back', () => replica.sessions.connectedAgents().length === LEARNERS);

  for (let write = 0; write < 5; write++) await voter.text('token create');
  const { commit } = replica.raft;
  await until('all learners have the writes', () => learners.every(({ raft }) => raft.applied >= commit));
  expect(replica.traffic.datagram).toEqual({ sentBytes: 0, receivedBytes: 0 });

  await voter.stop();
  rmSync(voter.dataDir, { recursive: true });
  cpSync(image, voter.dataDir, { recursive: true });
  await voter.start();
  // They are bound, so the voter does not obey them.
  await until('the voter reports the claim', async () =>
    (await voter.problems()).some(({ text }) => /learner-\d+.* claims? that .* was rolled back/.test(text)),
  );
});
