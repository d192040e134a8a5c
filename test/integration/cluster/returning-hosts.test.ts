/** Ephemeral hosts that come back after a newcomer has joined, or whose successors wait for a voter. */
import { expect, test } from 'vitest';
import { isGone } from '../../../src/cluster/state/members/member.ts';
import { becomes, until } from '../../support/eventually.ts';
import { replicaOf } from '../../support/in-process/agents.ts';
import { type TestCluster, testCluster } from '../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../support/in-process/test-host.ts';

async function groupOf(cluster: TestCluster, voter: TestHost) {
  const token: string = (await voter.json('token create --ephemeral')).token;
  async function add(name: string, options?: Parameters<TestHost['join']>[2]): Promise<TestHost> {
    const host = cluster.addHost(name);
    await host.docker.listen();
    await host.join(token, voter, options);
    host.connectDocker();
    return host;
  }
  /** As if the host had reconnected just too late. */
  async function remove(host: TestHost): Promise<void> {
    const { id: replicaId, identity } = replicaOf(host);
    await replicaOf(voter).leadership.propose({
      kind: 'ephemeral-expire',
      nodeId: identity.nodeId,
      replicaId,
    });
    await until('the host knows of its removal', () => host.agent.cluster.membershipState === 'removed');
    await host.stop();
  }
  const bringBack = (host: TestHost) => host.join(token, voter, { hasExpired: true });
  return { add, remove, bringBack };
}

async function shownCodes(host: TestHost): Promise<readonly string[]> {
  const shown = (await host.problems()).filter(({ explainedBy }) => explainedBy === undefined);
  return shown.map(({ code }) => code).sort();
}

test('a removed host returns with its slice after a restart of the voter and a newcomer', async () => {
  const { a, cluster } = await testCluster(['a']);
  const { add, remove, bringBack } = await groupOf(cluster, a);
  const worker = await add('worker');
  await a.text('network create app');
  await worker.runContainer('web', { networks: ['app'] });
  await remove(worker);
  await a.restart();
  expect(a.agent.cluster.membership.slots).toMatchObject([{ slot: 2, name: 'worker' }]);
  await add('newcomer');
  await bringBack(worker);
  await becomes('the status', () => worker.status(), {
    problems: [],
    networks: [{ state: 'ready', slice: /\.2\.0\/24$/ }],
  });
});

test("a newcomer's names do not lead to the containers that still have its subnet and slice", async () => {
  const { a, cluster } = await testCluster(['a']);
  const { add, remove, bringBack } = await groupOf(cluster, a);
  const worker = await add('worker');
  await a.text('network create app');
  const networks = ['bridge', 'app'];
  await worker.runContainer('old', { networks });
  await remove(worker);
  // A successor inherits both, and then frees the name.
  const newcomer = await add('newcomer', { flags: { name: ['worker'] } });
  await newcomer.restart();
  await becomes('the peers', () => a.status(), { peers: [{ name: 'newcomer' }] });
  const { endpoints } = await newcomer.runContainer('db', { networks });
  await bringBack(worker);

  const addresses = async () =>
    (await worker.ask('names', { name: null })).flatMap((entry) => entry.addresses);
  const resolved = async () =>
    (await addresses()).filter((ip) => endpoints.some(({ address }) => address === ip));
  await becomes('the problems', () => shownCodes(worker), [
    'bridge-on-foreign-subnet',
    'network-slice-changed',
  ]);
  await until('db is listed', async () => (await worker.text('names')).includes('db'));
  expect(await resolved()).toEqual([]);

  worker.docker.removeContainer('old');
  worker.docker.removeNetwork('bridge');
  worker.connectDocker();
  await becomes('the addresses of db', async () => (await resolved()).length, 2);
  // The simulated kernel sends no event for the routes of a deleted bridge.
  worker.system.kernel.emit({ kind: 'overflow' });
  await becomes('the problems', () => shownCodes(worker), []);
});

test('a dead voter is named to a successor, to a host without a subnet and in status, until it is removed', async () => {
  const config = { Network: '10.5.0.0/16', SubnetMax: '10.5.4.0' };
  const { a, c, cluster } = await testCluster(['a', 'b', 'c'], { config, role: 'voter' });
  const { add } = await groupOf(cluster, a);
  const worker = await add('worker');
  await becomes('the voters', () => a.status(), { raft: { failureTolerance: 1 } });
  cluster.network.cutOff.add(worker.system);
  await Promise.all([worker.stop(), c.stop()]);
  await until('the worker is gone', () =>
    isGone(replicaOf(a).state?.members.get(worker.agent.cluster.nodeId)),
  );

  const naming = {
    text: expect.stringContaining('the voter c is unreachable'),
    fix: expect.stringContaining('"tsflannel member rm c"'),
  };
  await expect(add('worker')).rejects.toMatchObject({ refusal: { code: 'replacement-pending', ...naming } });
  await expect(add('other')).rejects.toMatchObject({ refusal: { code: 'no-free-subnet', ...naming } });
  const isReported = async () => (await shownCodes(a)).includes('removal-blocked');
  await becomes('the warning', isReported, true);
  await a.text('member rm c');
  await becomes('the warning', isReported, false);
});
