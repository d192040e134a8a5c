/** What commands report when the leader makes their change, and its response does not arrive. */
import { afterEach, expect, test, vi } from 'vitest';
import { unlessInEffect } from '../../../../../src/agent/operations/cluster/lost-response.ts';
import { UnconfirmedError } from '../../../../../src/api/unknown-outcome.ts';
import { Replica } from '../../../../../src/cluster/replica/replica.ts';
import type { Proposal } from '../../../../../src/cluster/state/command.ts';
import type { ClusterState } from '../../../../../src/cluster/state/state.ts';
import { TsflannelError } from '../../../../../src/lib/errors.ts';
import { becomes, until } from '../../../../support/eventually.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import { type TestCluster, useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../../../support/steps.ts';

let a: TestHost;
let b: TestHost;
let c: TestHost;
let cluster: TestCluster;
useCluster(
  ['a', 'b', 'c'],
  async (hosts) => {
    ({ a, b, c, cluster } = hosts);
    await becomes('the status of b', () => b.status(), { raft: { voters: 3, failureTolerance: 1 } });
  },
  { role: 'voter' },
);
testsAreSteps();
afterEach(() => void vi.restoreAllMocks());

/** Runs a command on a follower, and drops the first response that confirms its request of this kind. */
async function withLostResponse(
  host: TestHost,
  command: string,
  kind: Proposal['kind'] | 'transfer-leadership',
  meanwhile?: () => Promise<unknown>,
): Promise<unknown> {
  await a.text('member transfer-leader a');
  const replica = replicaOf(host);
  await until(
    `${host.name} is a voter under a`,
    () => replica.isVoter() && replica.raft.leader === replicaOf(a).id,
  );

  let isLost = false;
  vi.spyOn(replica, 'ask').mockImplementation(async (to, request, signal) => {
    const response = await Replica.prototype.ask.call(replica, to, request, signal);
    const sent = request.method === 'propose' ? request.command.kind : request.method;
    if (isLost || sent !== kind || response?.kind === 'uncertain') return response;
    isLost = true;
    await meanwhile?.();
    return undefined;
  });
  const document = await host.json(command);
  expect(isLost).toBe(true);
  return document;
}

test.for([
  ['token create', 'token-create'],
  ['network create shop', 'network-create'],
  ['network update shop --host-access', 'network-update'],
  ['network rm shop --yes', 'network-remove'],
  ['lease reserve 10.5.200.0/24 c', 'reserve'],
  ['lease rm 10.5.200.0/24', 'unreserve'],
] as const)('"%s" succeeds', async ([command, kind]) => {
  expect([await withLostResponse(b, command, kind)].flat()).toMatchObject([{ changed: true }]);
});

test('"config set" does not undo a change that has followed its own', async () => {
  const next = () => a.text('config set NetworkPool=10.64.0.0/12');
  const result = await withLostResponse(b, 'config set NetworkPool=10.32.0.0/12', 'set-config', next);
  expect([result, replicaOf(a).state?.configRevision]).toMatchObject([{ revision: 2 }, 3]);
});

test('"member transfer-leader" hands over once', async () => {
  const replica = replicaOf(b);
  let successor = '';
  const elected = async (): Promise<void> => {
    await until('b knows the successor', () => ![null, replicaOf(a).id].includes(replica.raft.leader));
    successor = replica.nameOf(replica.raft.leader ?? expect.unreachable());
  };
  const result = await withLostResponse(b, 'member transfer-leader', 'transfer-leadership', elected);
  expect(result).toMatchObject({ leader: { name: successor }, changed: true });
});

test('an outcome that stays unknown is called so, with the command that shows it and without a recovery', async () => {
  const replica = replicaOf(b);
  vi.spyOn(replica, 'propose').mockRejectedValue(new UnconfirmedError(replica.noQuorum()));
  for (const host of ['b', 'c']) {
    const { exitCode, text, fix } = await b.error(`member rm ${host}`);
    expect([exitCode, text, fix]).toEqual([
      4,
      expect.stringContaining('outcome is unknown'),
      expect.stringMatching(/^Run "tsflannel member ls"/),
    ]);
    expect(`${text} ${fix}`).not.toMatch(/no quorum|recover/);
  }
});

test('a change after which the quorum is lost is reported as made', async () => {
  const replica = replicaOf(b);
  const loseQuorum = async () =>
    vi.spyOn(replica, 'readBarrier').mockRejectedValue(new TsflannelError(replica.noQuorum()));
  await expect(withLostResponse(b, 'network create blog', 'network-create', loseQuorum)).rejects.toThrow(
    'The change was made',
  );
});

test('a change counts as made although this replica has not applied it when the response is lost', async () => {
  const replica = replicaOf(b);
  const lost = Promise.reject(new UnconfirmedError(replica.noQuorum()));
  // The change reaches this replica only while it waits for the leader's commit index.
  vi.spyOn(replica, 'readBarrier').mockImplementationOnce(async (signal) => {
    await a.text('lease reserve 10.5.201.0/24 c');
    await Replica.prototype.readBarrier.call(replica, signal);
  });

  const before = replica.state;
  const caller = { replica, signal: new AbortController().signal };
  const isReserved = (state: ClusterState): boolean =>
    state.reservations.size > (before?.reservations.size ?? 0);
  expect(await unlessInEffect(caller, lost, isReserved)).toBeNull();
});

test('"member rm" succeeds under the next leader', async () => {
  const gone = await cluster.join('gone');
  await gone.stop();
  const handOver = () => a.text('member transfer-leader c');
  const result = await withLostResponse(b, 'member rm gone --yes', 'member-remove', handOver);
  expect(result).toMatchObject({ subnet: gone.subnet, released: true });
});

test('"member demote" succeeds on the host that it has made a learner', async () => {
  await cluster.join('successor', 'voter');
  const demoted = () => until('b is a learner', () => !replicaOf(a).isVoter(replicaOf(b).id));
  expect(await withLostResponse(b, 'member demote b', 'member-role', demoted)).toMatchObject({
    role: 'learner',
  });
});

test('"member rm" succeeds on the voter that it has removed and disconnected', async () => {
  const disconnected = () =>
    until('c has no session with a', () => !replicaOf(c).reachesAgent(replicaOf(a).id));
  const result = await withLostResponse(c, 'member rm c --yes', 'member-remove', disconnected);
  expect(result).toMatchObject({ node: { name: 'c' }, released: true });
  expect(replicaOf(a).state?.members.has(c.agent.cluster.nodeId)).toBe(false);
});
