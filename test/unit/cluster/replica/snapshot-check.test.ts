/** Which snapshots a learner, host 2, refuses. The state machine's model test shows that descendants contradict nothing. */
import { expect, test } from 'vitest';
import { HistoryConflictError, type RaftSummary, toReplicaId } from '../../../../raft/index.ts';
import { checkSnapshots } from '../../../../src/cluster/replica/snapshot-check.ts';
import type { Proposal } from '../../../../src/cluster/state/command.ts';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import {
  acquireCommand,
  bytesOf,
  cluster,
  configOf,
  grant,
  joinCommand,
  node,
  type Replica,
} from '../../../support/samples/cluster-state.ts';

const id = '0123456789';
const subnet = toCidr('10.5.1.0/24');
const CREATE: Proposal = {
  kind: 'network-create',
  id,
  name: 'shop',
  range: toCidr('10.9.0.0/16'),
  internal: false,
};
const REMOVE: Proposal = { kind: 'network-remove', id };
const CONFIRM: Proposal = { kind: 'network-confirm-removal', id, nodeId: node(2) };
const RELEASE: Proposal = { kind: 'release', nodeId: node(2), subnet };

function setConfig(type: string): Proposal {
  const config = configOf(`{"Network":"10.5.0.0/16","Backend":{"Type":"${type}"}}`);
  return { kind: 'set-config', config, expectedRevision: 1, moveLeases: false };
}

function advance(replica: Replica, time: number, proposals: readonly Proposal[]): Replica {
  const next = replica.fromSnapshot();
  for (const proposal of [...proposals, { kind: 'token-create', token: grant(`at-${time}`) } as const])
    expect(next.apply({ ...proposal, time: toClusterTime(time) }).kind).not.toBe('refused');
  return next;
}

function origin(): Replica {
  return advance(cluster(3, { featureLevel: 7 }), 1, [acquireCommand(2)]);
}

function install(learner: Replica, leader: Replica, unappliedEntries = 0, isConfirmed = false): void {
  const last = { index: learner.index + unappliedEntries };
  const summary = { leader: 1, applied: learner.index, last, configuration: { voters: [1] } };
  const raft = { summary: () => summary as unknown as RaftSummary, onApplied: () => () => undefined };
  checkSnapshots(toReplicaId(2), raft, learner.machine, () => isConfirmed);
  learner.machine.restore(bytesOf(leader.machine));
}

test.each<[string, Proposal, Proposal[]]>([
  ['a network', CREATE, []],
  ['a join', joinCommand(4), []],
  ['a join, and has reused its replica id', joinCommand(4), [joinCommand(5)]],
  ['the removal of a member', { kind: 'member-remove', nodeId: node(3), keepsLease: false }, []],
  ['a configuration', setConfig('vxlan'), []],
  ['a configuration, and has reused its revision', setConfig('vxlan'), [setConfig('alloc')]],
  ['a renewal', { kind: 'renew', nodeId: node(2), subnet }, []],
  ['the release of a lease', RELEASE, []],
  ['the revocation of a token', { kind: 'token-revoke', tokenId: 't1' }, []],
  ['a feature level', { kind: 'raise-level', featureLevel: 8 }, []],
])('a learner keeps its state if the leader has lost %s', (_, lost, since) => {
  const learner = advance(origin(), 2, [lost]);
  const { state } = learner;
  expect(() => install(learner, advance(origin(), 3, since))).toThrow(HistoryConflictError);
  expect(learner.state).toBe(state);
});

test.each<[string, Proposal[], number]>([
  ['while it was off', [REMOVE], 0],
  ['while it had no lease', [REMOVE, RELEASE, acquireCommand(2, { requestId: 'acquire-again' })], 0],
  ['with its confirmation, just before it crashed', [REMOVE, CONFIRM], 1],
])('a learner accepts that a network was removed %s', (_, since, unappliedEntries) => {
  const learner = advance(origin(), 2, [CREATE]);
  const leader = advance(learner, 3, since);
  install(learner, leader, unappliedEntries);
  expect(learner.state).toEqual(leader.state);
});
