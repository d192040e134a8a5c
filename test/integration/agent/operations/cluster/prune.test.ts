/** `member prune`, in a cluster whose four subnets are taken. */
import { expect, test, vi } from 'vitest';
import { becomes } from '../../../../support/eventually.ts';
import { errorOf } from '../../../../support/expect-errors.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import { type Hosts, useCluster } from '../../../../support/in-process/test-cluster.ts';
import { testsAreSteps } from '../../../../support/steps.ts';

let hosts: Hosts<'vps' | 'one' | 'two' | 'stopped'>;
useCluster(
  ['vps', 'one', 'two', 'stopped'],
  async (started) => {
    hosts = started;
    const { vps, one, two, stopped, cluster } = hosts;
    await vps.text('port add 80 --on vps --to one,two');
    await vps.text(`lease reserve ${one.subnet} one`);
    for (const host of [one, two, stopped]) await host.stop();
    for (const host of [one, two]) cluster.network.cutOff.add(host.system);
    await becomes('the sessions', () => replicaOf(vps).sessions.connectedAgents(), []);
  },
  { config: { Network: '10.5.0.0/16', SubnetMax: '10.5.4.0' } },
);
testsAreSteps();

test('no-free-subnet counts the learners that are not responding, and names member prune', async () => {
  expect(await errorOf(hosts.cluster.join('early'))).toMatchObject({
    code: 'no-free-subnet',
    text: expect.stringContaining('3 learners with subnets are not responding'),
    fix: expect.stringContaining('member prune --down-for 1h'),
  });
});

test('member prune needs --down-for, and keeps hosts that were connected more recently', async () => {
  expect(await hosts.vps.error('member prune --yes')).toMatchObject({ exitCode: 2 });
  expect(await hosts.vps.json('member prune --down-for 1h --yes')).toMatchObject({
    removed: [],
    changed: false,
  });
});

test('member prune asks first, names the ports that lose all targets, and spares a host that replies to probes', async () => {
  expect(await hosts.vps.error('member prune --down-for 1ms')).toMatchObject({
    code: 'needs-yes',
    text: expect.stringMatching(
      /2 hosts.*: one, two\. .*80\/tcp \(last target host\).*are permanent.*: one, two/,
    ),
  });
});

test('nothing is removed if a voter has stopped responding since the list was confirmed', async () => {
  const { vps } = hosts;
  const ids = (await vps.ask('memberGone', { downForMs: 1 })).hosts.map(({ id }) => id);
  const { rollCall, id } = replicaOf(vps);
  vi.spyOn(rollCall, 'call').mockResolvedValueOnce({ reports: [], missingVoters: [id] });
  expect(await errorOf(vps.ask('memberPrune', { downForMs: 1, ids, missingVoters: [] }))).toMatchObject({
    text: expect.stringContaining('Stopped after removing 0'),
  });
});

test('a host that returns after it was listed is kept, and a new host gets the subnet of the removed host', async () => {
  const { vps, one, two, cluster } = hosts;
  const ids = (await vps.ask('memberGone', { downForMs: 1 })).hosts.map(({ id }) => id);
  cluster.network.cutOff.delete(two.system);
  expect(await vps.ask('memberPrune', { downForMs: 1, ids, missingVoters: [] })).toMatchObject({
    hosts: [{ name: 'one' }],
    forwardedPorts: [],
  });
  expect((await cluster.join('late')).subnet).toBe(one.subnet);
});

test('member prune --yes prints the removed hosts and their subnets', async () => {
  const { vps, two, cluster } = hosts;
  cluster.network.cutOff.add(two.system);
  expect(await vps.text('member prune --down-for 1ms --yes')).toMatch(
    new RegExp(`two +${two.subnet} .* permanent`),
  );
});
