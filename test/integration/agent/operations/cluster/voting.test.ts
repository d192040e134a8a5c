/** What the voters' reports say about failure tolerance, and about hosts that accept no connections. */
import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../../raft/core/types.ts';
import { localState } from '../../../../../src/agent/cluster/local-state.ts';
import { learnersWithClosedPorts, votingState } from '../../../../../src/agent/operations/cluster/voting.ts';
import type { Replica } from '../../../../../src/cluster/replica/replica.ts';
import { CONNECT_TARGETS_MAX } from '../../../../../src/cluster/rpc/rpc.ts';
import type { Member } from '../../../../../src/cluster/state/members/member.ts';
import { operationOn, overriding } from '../../../../support/in-process/agents.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { member } from '../../../../support/samples/cluster-state.ts';

let vps: TestHost;
useCluster(['vps'], (hosts) => ({ vps } = hosts));

/** A cluster as replica 1 sees it. */
interface Layout {
  readonly voters: readonly number[];
  readonly outgoing?: readonly number[];
  readonly leader?: number | null;
  readonly members?: readonly Member[];
  /** The hosts without a session, and those with a session that do not respond. */
  readonly off?: readonly number[];
  readonly frozen?: readonly number[];
  /** Whether one host is connected to another, or can connect to it. */
  readonly connects?: (from: number, to: number) => boolean;
  /** The hosts that the leader has found replica 2 unable to connect to. */
  readonly blocked?: readonly number[];
}

function replicaIn(layout: Layout): Replica {
  const { voters, outgoing = [], leader = 1, off = [], frozen = [], connects = () => true } = layout;
  const { members = [1, 2, 3, 4, 5].map((n) => member(n, { wantsVoter: n === 4 })) } = layout;
  const { replica } = operationOn(vps);
  const blocked = (layout.blocked ?? []).map((n) => ({ replica: toReplicaId(n), from: [toReplicaId(2)] }));
  const configuration = {
    voters: voters.map(toReplicaId),
    outgoing: outgoing.map(toReplicaId),
    learners: [],
  };
  const ownResult = new Map(leader === 1 ? blocked.map(({ replica, from }) => [replica, from]) : []);
  return overriding(replica, {
    raft: { ...replica.raft, leader: leader === null ? null : toReplicaId(leader), configuration },
    state: { ...localState(replica), members: new Map(members.map((each) => [each.nodeId, each])) },
    leadership: overriding(replica.leadership, { blocked: ownResult }),
    nameOf: (id) => `host-${id}`,
    isConnectedAndWritable: (id) => id !== 1 && !off.includes(id),
    async ask(from, request) {
      if (from === 1 || frozen.includes(from)) return undefined;
      if (request.method === 'blocked-hosts') return { kind: 'blocked-hosts', hosts: blocked };
      if (request.method === 'try-connect') {
        const results = request.replicas.map((to) => ({ replica: to, succeeded: connects(from, to) }));
        return { kind: 'try-connect', results };
      }
      if (request.method !== 'whereabouts') return undefined;
      const connected = request.replicas.filter((to) => !off.includes(to) && connects(from, to));
      return {
        kind: 'whereabouts',
        known: connected.map((to) => ({ replica: to, endpoint: { host: '192.0.2.1', port: 6473 } })),
      };
    },
  });
}

test.each<[number, Layout]>([
  [1, { voters: [1, 2, 3] }],
  [0, { voters: [1], outgoing: [1, 2, 3] }],
  [1, { voters: [1, 2, 4], outgoing: [1, 2, 3] }],
  [0, { voters: [1, 2, 3], off: [3] }],
  [0, { voters: [1, 2, 3], frozen: [3] }],
  [1, { voters: [2, 3, 4], leader: 2 }],
])('%i voters may fail in %j', async (failureTolerance, layout) => {
  expect(await votingState(replicaIn(layout))).toEqual({ failureTolerance, disconnected: [], blocked: [] });
});

test.each<[number, Layout]>([
  [0, { voters: [1, 2, 3], outgoing: [1] }],
  [1, { voters: [1, 2, 3, 4, 5], outgoing: [1, 2, 3] }],
])('%i voters may fail in %j, because of the former ones', async (failureTolerance, layout) => {
  expect(await votingState(replicaIn(layout))).toEqual({
    failureTolerance,
    limitedByChange: true,
    disconnected: [],
    blocked: [],
  });
});

test('a host without a replica knows nothing about the voters', async () => {
  expect(await votingState(null)).toBeUndefined();
});

test('two running voters count as disconnected only if they still are a moment later', async () => {
  const isCut = (from: number, to: number) => from + to === 5;
  expect(await votingState(replicaIn({ voters: [1, 2, 3], connects: (a, b) => !isCut(a, b) }))).toMatchObject(
    {
      failureTolerance: 0,
      disconnected: [['host-2', 'host-3']],
    },
  );
  let reports = 0;
  const connects = (from: number, to: number) => !isCut(from, to) || ++reports > 2;
  expect(await votingState(replicaIn({ voters: [1, 2, 3], connects }))).toMatchObject({ disconnected: [] });
});

test.each([1, 2])('the members that leader %i found blocked are named with their roles', async (leader) => {
  const { nodeId: id, name, address, port } = member(3);
  const state = await votingState(replicaIn({ voters: [1, 2, 3], leader, blocked: [3, 4, 5, 9] }));
  expect(state?.blocked).toMatchObject([
    { id, name, address, port, role: 'voter', from: ['host-2'] },
    { role: 'requested' },
    { role: 'learner' },
  ]);
});

test.each([{ leader: null }, { leader: 2, off: [2] }, { leader: 2, frozen: [2] }])(
  'no host is known to be blocked with %j',
  async (layout) => {
    const state = await votingState(replicaIn({ voters: [1, 2, 3], blocked: [4], ...layout }));
    expect(state?.blocked).toEqual([]);
  },
);

/** The result of `learnersWithClosedPorts` for the promotion of host 5, where only replica 2 tries to connect. */
async function closedPorts(layout: Partial<Layout>, candidates: readonly number[] = [4]): Promise<object> {
  const target = member(5, { wantsVoter: false });
  const learners = [member(3, { wantsVoter: false }), member(6, { wantsVoter: null })];
  const wanting = [2, ...candidates].map((n) => member(n, { wantsVoter: true }));
  const members = [...learners, ...wanting, target];
  const replica = replicaIn({ voters: [1, 2], members, connects: () => false, ...layout });
  return Object.fromEntries(await learnersWithClosedPorts(replica, localState(replica), target));
}

test('a promotion checks the ports of its host and of the connected hosts that may vote', async () => {
  expect(await closedPorts({})).toEqual({ 4: ['host-2'], 5: ['host-2'], 6: ['host-2'] });
  expect(await closedPorts({ off: [4, 6] })).toEqual({ 5: ['host-2'] });
  expect(await closedPorts({ voters: [2] }), 'a learner checks nothing').toEqual({});
});

test("a new check replaces the leader's last result, which counts for the other learners", async () => {
  expect(await closedPorts({ blocked: [2, 3, 5], connects: () => true })).toEqual({ 3: ['host-2'] });
});

test('among many learners, the host itself and those that are to vote are checked first', async () => {
  const candidates = Array.from({ length: CONNECT_TARGETS_MAX - 1 }, (_, at) => 10 + at);
  expect(Object.keys(await closedPorts({}, candidates)).map(Number)).toEqual([5, ...candidates]);
});
