import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { survey } from '../../../../src/cluster/recovery/survey.ts';
import { encodeRpc, parseRpcRequest } from '../../../../src/cluster/rpc/rpc.ts';
import { nodeIdOf } from '../../../../src/cluster/state/members/member.ts';
import { Cluster } from '../../../support/raft/members.ts';
import { LOOPBACK, probeAnswer, useFakeTime } from '../fixtures.ts';

// Time stands still, so that no request times out.
useFakeTime();

/** Surveys a host that claims to be a voter with a quorum, and that the sender is a clone. */
async function surveyBoaster(isTrusted: boolean, epoch: number): ReturnType<typeof survey> {
  await using hosts = await Cluster.of(1);
  const replicaId = toReplicaId(1);
  const id = nodeIdOf(hosts.publicKeys.get(replicaId) ?? '');
  const claims = { name: 'db-1', role: 'voter', hasQuorum: true, lastTerm: 9, lastIndex: 9 } as const;
  const standing = { ...claims, voters: [{ id, name: 'db-1' }], unfit: [id] };
  const { transport } = await hosts.start(replicaId, {
    onRequest: async (_, payload) =>
      parseRpcRequest(payload)?.method === 'probe'
        ? encodeRpc(probeAnswer({ clusterId: 'c1', epoch }))
        : encodeRpc({ kind: 'standing', sender: 'running', standing }),
  });
  const membership = { clusterId: 'c1', replicaId: toReplicaId(2) };
  const endpoints = [{ host: LOOPBACK, port: transport.port }];
  return await survey({ identity: createIdentity(), membership, epoch: { number: 1, cas: [] } }, [
    { id, name: 'web-1', role: 'bound-learner', isTrusted, endpoints },
  ]);
}

test('a learner that is not obeyed tells only how far its own log reaches', async () => {
  const harmless = {
    role: 'bound-learner',
    sender: 'member',
    hasQuorum: false,
    voters: [],
    rolledBackOrDamaged: [],
  };
  expect(await surveyBoaster(false, 1)).toMatchObject([{ ...harmless, name: 'web-1', lastIndex: 9 }]);
  expect(await surveyBoaster(false, 2)).toEqual([]);
});

test('a host whose word counts is believed', async () => {
  expect(await surveyBoaster(true, 2)).toMatchObject([
    { role: 'voter', sender: 'running', epoch: { number: 2 } },
  ]);
});
