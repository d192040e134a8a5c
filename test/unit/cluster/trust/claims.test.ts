/** To which host a learner's claim belongs. */
import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import type { NodeId } from '../../../../src/cluster/state/members/node-id.ts';
import { Claims } from '../../../../src/cluster/trust/claims.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { node } from '../../../support/samples/cluster-state.ts';

const replica = toReplicaId(4);

function claimedBy(record: { name: string; nodeId?: NodeId }): Claims {
  const claims = new Claims({
    learnerName: () => record.name,
    ownerOf: () => record.nodeId,
    hasLeader: () => true,
    isOnlyVoter: () => false,
    log: recordingLog().log,
  });
  claims.note('history', replica);
  return claims;
}

test('a new host does not inherit the claim of a former owner of its replica id, but can make its own', () => {
  const record = { name: 'replica 4' };
  const claims = claimedBy(record);
  expect(claims.claimants('history')).toEqual([replica]);

  Object.assign(record, { name: 'newcomer', nodeId: node(5) });
  expect([claims.has('history', replica), claims.problems]).toEqual([false, []]);

  claims.note('history', replica);
  expect(claims.problems).toMatchObject([{ text: expect.stringContaining('newcomer') }]);
});

test('a renamed host keeps its claim', () => {
  const record = { name: 'web-1', nodeId: node(4) };
  const claims = claimedBy(record);
  record.name = 'web-2';
  expect(claims.problems).toMatchObject([{ text: expect.stringContaining('web-2') }]);
});
