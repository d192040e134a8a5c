/** What a voter reports about a learner, by the replies to its pings. */
import { expect, test, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { type CallingReplica, RollCall } from '../../../../src/cluster/absence/roll-call.ts';
import { acquireCommand, cluster, node } from '../../../support/samples/cluster-state.ts';

const VOTER = toReplicaId(1);
const LEARNER = toReplicaId(2);

/** A voter whose pings have these outcomes in turn. */
function voterWith(outcomes: readonly string[]) {
  const machine = cluster(2);
  for (const host of [1, 2]) machine.expect('acquired', acquireCommand(host));
  const replica: CallingReplica = {
    id: VOTER,
    identity: { nodeId: node(1) },
    state: machine.state,
    raft: { configuration: { voters: [VOTER], outgoing: [], learners: [LEARNER] } },
    sessions: { onChange: vi.fn() },
    reachesAgent: () => false,
    onChange: vi.fn(),
    ask: vi.fn(),
  };
  const ping = vi.fn();
  for (const kind of outcomes) ping.mockResolvedValueOnce({ kind });
  return { rollCall: new RollCall(replica, ping), ping };
}

test.each([
  ['a reply needs no second ping', ['answered'], 'replied'],
  ['one lost ping does not count as no reply', ['silent', 'answered'], 'replied'],
  ['two lost pings count as no reply', ['silent', 'silent'], 'unanswered'],
  ['a ping that cannot be sent proves nothing', ['silent', 'unable'], 'impossible'],
])('%s', async (_, outcomes, probe) => {
  const { rollCall, ping } = voterWith(outcomes);
  expect(await rollCall.respond([LEARNER])).toMatchObject({ hosts: [{ replica: LEARNER, probe }] });
  expect(ping).toHaveBeenCalledTimes(outcomes.length);
});

test('concurrent requests share a probe, and a later request sends a new one', async () => {
  const { rollCall } = voterWith(['answered', 'silent', 'silent']);
  const probe = async () => (await rollCall.respond([LEARNER])).hosts[0]?.probe;
  expect(await Promise.all([probe(), probe()])).toEqual(['replied', 'replied']);
  expect(await probe()).toBe('unanswered');
});
