/** `leave`, for members and for hosts that were removed. */

import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { leaveCluster } from '../../../../../src/agent/operations/teardown/leave.ts';
import type { Replica } from '../../../../../src/cluster/replica/replica.ts';
import { EXIT, TsflannelError } from '../../../../../src/lib/errors.ts';
import { becomes } from '../../../../support/eventually.ts';
import { errorOf, errorWith } from '../../../../support/expect-errors.ts';
import { fakeUserError } from '../../../../support/fakes/fake-error.ts';
import { operationOn, overriding } from '../../../../support/in-process/agents.ts';
import { type TestCluster, useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../../../support/steps.ts';

let vps: TestHost;
let nas: TestHost;
let cluster: TestCluster;
useCluster(['vps', 'nas'], (hosts) => ({ vps, nas, cluster } = hosts));
testsAreSteps();

const leave = (host: TestHost, yes = false) => host.ask('leave', { yes });
const leasedSubnets = async () => (await vps.ask('leases', {})).data.map(({ subnet }) => subnet);

test('the only voter cannot leave its learners', async () => {
  expect(await errorOf(leave(vps, true))).toEqual(errorWith('costs-the-quorum', 1, 'Without vps'));
});

test('leave exits 4 if no leader is elected in time', async () => {
  const { raft } = operationOn(nas).replica;
  const operation = operationOn(nas, {
    replica: { raft: { ...raft, leader: null }, until: async (find) => find() },
  });
  expect(await errorOf(leaveCluster(operation, true))).toMatchObject({ exitCode: 4 });
});

test('an error of the cluster fails the command, unless it says that this host is no member', async () => {
  const refusal = fakeUserError('busy', EXIT.failed, 'Planted.', 'None.');
  const refuse: Replica['propose'] = async () => ({
    kind: 'applied',
    index: 1,
    result: { kind: 'refused', refusal },
  });
  expect(await errorOf(leaveCluster(operationOn(nas, { replica: { propose: refuse } }), true))).toEqual(
    refusal,
  );

  const propose = () => Promise.reject(new TsflannelError({ ...refusal, code: 'not-a-member' }));
  const watcher = overriding(operationOn(nas).agent.network.watcher, { selection: null });
  const operation = operationOn(nas, { replica: { propose }, network: { watcher } });
  expect(await leaveCluster(operation, true)).toMatchObject({ subnet: nas.subnet });
});

test('containers in the subnet or on named networks need --yes, and the error names them', async () => {
  for (const name of ['blog', 'shop']) await vps.text(`network create ${name}`);
  const text = async () => {
    const error = await errorOf(leave(nas));
    expect(error).toEqual(errorWith('containers-on-lease', 9, 'would be disconnected', 'leave --yes'));
    return error.text;
  };
  await nas.docker.run('web', { networks: ['blog'] });
  expect(await text()).toMatch(/^Containers on this host use the network blog and would be disconnected\.$/);
  await nas.docker.run('db', { networks: ['bridge', 'shop'] });
  expect(await text()).toMatch(
    /^1 container uses the subnet .* docker0 .* the networks (blog, shop|shop, blog) and/,
  );
  nas.docker.removeContainer('db');
});

test('leave --yes removes the host and its lease, and ends its agent and its membership', async () => {
  expect(await leave(nas, true)).toMatchObject({ node: { name: 'nas' }, subnet: nas.subnet });
  expect(await vps.json('members')).toMatchObject([{ name: 'vps' }]);
  expect(await leasedSubnets()).toEqual([vps.subnet]);
  await becomes('cluster.json', () => existsSync(join(nas.dataDir, 'cluster.json')), false);
  await nas.stop();
});

test('the cleanup then removes subnet.env and the unused Docker networks', async () => {
  const { removed, stays } = await nas.json('down');
  expect(removed).toEqual(expect.arrayContaining(['Docker network shop', nas.subnetFile]));
  expect(stays).toEqual([
    expect.stringMatching(/network blog, which containers still use: web\..*"docker network rm blog"/),
    expect.stringMatching(/isolates named networks.*"tsflannel down"/),
  ]);
  expect(nas.docker.networks.map(({ Name }) => Name)).toEqual(['bridge', 'blog']);
  expect(existsSync(nas.subnetFile)).toBe(false);
});

test('a Docker network that stayed is removed by a later cleanup, once Docker runs', async () => {
  nas.docker.removeContainer('web');
  await nas.docker.stop();
  expect((await nas.json('down')).stays).toContainEqual(
    expect.stringMatching(
      /may still have named networks \(it is not running\).*network prune --filter label=/,
    ),
  );
  await nas.docker.listen();
  expect(await nas.json('down')).toMatchObject({
    removed: expect.arrayContaining(['Docker network blog']),
    stays: [],
  });
  const { connections } = nas.docker;
  await nas.text('down');
  expect(nas.docker.connections).toBe(connections);
});

test('a host that has left can join again, and releases its reserved subnet after its removal', async () => {
  await nas.join((await vps.json('token create')).token, vps);
  expect(await vps.json('member rm nas')).toMatchObject({ subnet: nas.subnet, released: false });
  await becomes(
    'the problems',
    () => nas.problems(),
    expect.arrayContaining([expect.objectContaining({ code: 'removed' })]),
  );
  expect(await leasedSubnets()).toContain(nas.subnet);
  expect(await leave(nas)).toMatchObject({ node: { name: 'nas' }, subnet: nas.subnet });
  expect(await leasedSubnets()).toEqual([vps.subnet]);
});

test('a host that learns of its removal while it leaves still releases its subnet', async () => {
  const late = await cluster.join('late');
  const { replica } = operationOn(late);
  const propose: Replica['propose'] = async (proposal, signal) => {
    await vps.ask('memberRemove', { node: 'late', yes: false });
    return await replica.propose(proposal, signal);
  };
  await leaveCluster(operationOn(late, { replica: { propose } }), true);
  expect(await leasedSubnets()).toEqual([vps.subnet]);

  const interrupted = operationOn(late, {
    signal: AbortSignal.abort(),
    replica: { removedBy: 'vps', until: async (find) => find() },
  });
  expect(await leaveCluster(interrupted, true), 'it leaves without the cluster too').toMatchObject({
    subnet: null,
  });
});

test('the last member is told to delete the cluster instead', async () => {
  expect(await errorOf(leave(vps, true))).toEqual(errorWith('last-member', 1, 'last member', 'down --purge'));
});
