/** The slot that a host gets while removed ephemeral hosts may still return to theirs. */
import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { withSlot } from '../../../../src/cluster/absence/slot-choice.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { acquireCommand, cluster } from '../../../support/samples/cluster-state.ts';

/** Chooses for host 2. Host 1 has slot 1 of 255, and the holders of `formerSlots` were removed in that order. */
function chosenSlot(formerSlots: readonly number[], requested?: number): number | undefined {
  const replica = cluster(2);
  replica.expect('acquired', acquireCommand(1));
  const network = { id: '0000000001', name: 'shop', range: toCidr('10.6.0.0/16'), internal: false };
  replica.expect('network-created', { kind: 'network-create', ...network });
  const records = formerSlots.map((slot) => ({ slot, replicaId: toReplicaId(100 + slot), name: 'removed' }));
  const state = { ...replica.state, expired: records.map(({ replicaId }) => replicaId) };
  const command = acquireCommand(2, requested === undefined ? {} : { slot: requested });
  return withSlot(state, command, new Map(records.map((record) => [record.slot, record]))).slot;
}

test('a returning host gets the free slot that it requests', () => {
  expect(chosenSlot([2, 3], 3)).toBe(3);
});

test.each([
  ['no slot', undefined],
  ['a slot that is taken', 1],
  ['a slot for which a network has no slice', 256],
])('a host that requests %s gets one that no removed host had', (_, requested) => {
  expect(chosenSlot([2, 3], requested)).toBe(4);
});

test('the slot of the first removed host is reused before one that a small network would lack', () => {
  expect(chosenSlot([9, 2, 3, 4, 5, 6, 7, 8, 10, 11, 12, 13, 14, 15])).toBe(9);
});
