/** What an agent makes of the status of another host, and whom it asks. */
import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import type { RunningAgent } from '../../../../src/agent/operations/operation.ts';
import { answerStatus, hostStatus } from '../../../../src/agent/operations/queries/host-status.ts';
import type { RpcAnswer } from '../../../../src/cluster/rpc.ts';
import { buildStatus } from '../../../../src/diagnose/status/health.ts';
import { TsflannelError, userError } from '../../../../src/lib/errors.ts';
import { healthy } from '../../diagnose/status/samples.ts';

const [VOTER, LEARNER, OTHER] = [toReplicaId(1), toReplicaId(2), toReplicaId(3)];
const signal = new AbortController().signal;

/** Replica 1 votes and leads, 2 and 3 are learners. Each one's host has the id `host-N`. */
function agentOf(id: number, answer?: RpcAnswer): { readonly asked: number[]; readonly agent: RunningAgent } {
  const asked: number[] = [];
  const members = [VOTER, LEARNER, OTHER].map((replicaId) => ({ replicaId, nodeId: `host-${replicaId}` }));
  const replica = {
    id,
    state: { members: new Map(members.map((member) => [member.nodeId, member])) },
    raft: { configuration: { voters: [VOTER], learners: [LEARNER, OTHER] }, leader: VOTER },
    reachesAgent: (other: number) => other !== id && (id === VOTER || other === VOTER),
    ask: async (to: number) => {
      asked.push(to);
      return answer;
    },
  };
  return { asked, agent: { nodeId: `host-${id}`, connectedReplica: replica } as unknown as RunningAgent };
}

const status = buildStatus(healthy);
const ask = async (answer?: RpcAnswer): ReturnType<typeof hostStatus> =>
  await hostStatus(agentOf(VOTER, answer).agent, 'host-2', signal);

test('text from another host is validated, and cannot inject terminal control sequences', async () => {
  const view = { ...status, node: { ...status.node, name: 'evil\u001b[2J\n' } };
  expect((await ask({ kind: 'host-view', view })).status?.node.name).toBe('evil [2J ');
  for (const answer of [undefined, { kind: 'host-view', view: { health: 'fine' } }] as const)
    expect(await ask(answer)).toEqual({ status: null, reason: 'silent' });
  const refusal = userError('not-understood', 1, 'What?', '');
  expect(await ask({ kind: 'refused', refusal })).toEqual({ status: null, reason: 'old' });
});

test('the status request of an older learner is passed on, and only by a voter', async () => {
  const learner = agentOf(LEARNER);
  const leader = agentOf(VOTER, { kind: 'host-view', view: status });
  expect(await answerStatus(leader.agent, { method: 'status', of: OTHER })).toEqual(status);
  expect(leader.asked).toEqual([OTHER]);
  const refused = answerStatus(learner.agent, { method: 'status', of: OTHER });
  await expect(refused).rejects.toThrow(TsflannelError);
  expect(learner.asked).toEqual([]);
});
