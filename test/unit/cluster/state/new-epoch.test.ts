import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { leaseKey } from '../../../../src/cluster/state/leases/lease.ts';
import { newEpoch } from '../../../../src/cluster/state/members/member-commands.ts';
import { decodeState, encodeState, isRetired } from '../../../../src/cluster/state/state.ts';
import { transition } from '../../../../src/cluster/state/state-machine.ts';
import {
  acquireCommand,
  bootstrapCommand,
  cluster,
  grant,
  joinCommand,
  node,
  profile,
  type Replica,
} from '../../../support/samples/cluster-state.ts';

function oldEpoch(): Replica {
  const replica = cluster(3);
  for (const n of [1, 2, 3]) replica.expect('acquired', acquireCommand(n));
  return replica;
}

const { caCertificates } = bootstrapCommand();
const start = { epoch: 2, profile: profile(3), token: grant('t2'), caCertificates };

test('a new epoch has one member with a new replica id, and retires all other replica ids', () => {
  const { state, member } = newEpoch(oldEpoch().state, start);
  expect([...state.members.values()]).toEqual([member]);
  expect(member).toMatchObject({ nodeId: node(3), replicaId: 4 });
  expect([1, 2, 3, 4, 5].filter((id) => isRetired(state, toReplicaId(id)))).toEqual([1, 2, 3]);
  expect(state.epoch).toBe(2);
});

test('a new epoch keeps all leases, reservations and configuration', () => {
  const before = oldEpoch().state;
  const { state } = newEpoch(before, start);
  const { epoch, nextReplicaId, members, tokens, answers, awaited, ca } = state;
  const changed = { epoch, nextReplicaId, members, tokens, answers, awaited, ca };
  expect(state).toEqual({ ...before, ...changed, featureLevel: 11 });
  expect(state.leases.size).toBe(3);
});

test('a new epoch has only the new token, and replays no responses from the old epoch', () => {
  const before = oldEpoch().state;
  expect(before.answers).not.toEqual([]);
  const { state } = newEpoch(before, start);
  expect([...state.tokens.keys()]).toEqual(['t2']);
  expect(state.answers).toEqual([]);
});

test('the snapshot of a new epoch can be restored', () => {
  const { state } = newEpoch(oldEpoch().state, start);
  expect(decodeState(encodeState(state))).toEqual(state);
});

test('a host of the old epoch that joins gets a new replica id and keeps its lease', () => {
  const { state } = newEpoch(oldEpoch().state, start);
  const held = [...state.leases.values()].find((lease) => lease.nodeId === node(1))?.subnet;
  const joined = transition(state, joinCommand(1, { tokenId: 't2' }), 100);
  expect(joined.result).toMatchObject({ kind: 'joined', epoch: 2, member: { replicaId: 5 } });
  const acquired = transition(joined.state, acquireCommand(1), 101);
  expect(acquired.result).toMatchObject({ kind: 'acquired', lease: { subnet: held } });
  expect(acquired.state?.leases.size).toBe(3);
});

test('a new host that joins a new epoch gets a subnet that was never used', () => {
  const replica = oldEpoch();
  const given = replica.expect('acquired', acquireCommand(2, { requestId: 'again-2222' })).lease.subnet;
  const removal = { kind: 'member-remove', nodeId: node(2) } as const;
  replica.expect('member-removed', { ...removal, keepsLease: false });
  const { state } = newEpoch(replica.state, start);
  const joined = transition(state, joinCommand(9, { tokenId: 't2' }), 100);
  const { result } = transition(joined.state, acquireCommand(9), 101);
  expect(result).toMatchObject({ kind: 'acquired' });
  const used = [...replica.state.leases.keys(), given].map(String);
  expect(result.kind === 'acquired' && !used.includes(leaseKey(result.lease))).toBe(true);
});
