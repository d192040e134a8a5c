/** Hosts that are made from the disk image of a host that has left, and so begin with the same key. */
import { cpSync } from 'node:fs';
import { expect, test } from 'vitest';
import { errorOf } from '../../../support/expect-errors.ts';
import { type TestCluster, useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../../support/steps.ts';

let cluster: TestCluster;
let vps: TestHost;
let template: TestHost;
let token: string;
/** The copy that has joined with the template's key. */
let holder: TestHost;
useCluster(['vps'], async (hosts) => {
  ({ cluster, vps } = hosts);
  ({ token } = await vps.json('token create --role learner'));
  template = cluster.addHost('template');
});
testsAreSteps();

function copy(name: string): TestHost {
  const host = cluster.addHost(name);
  cpSync(template.dataDir, host.dataDir, { recursive: true });
  return host;
}

async function leave(host: TestHost): Promise<void> {
  await host.ask('leave', { yes: true });
  await host.stop();
  await host.text('down');
}

async function memberNames(): Promise<readonly string[]> {
  return (await vps.ask('members', {})).data.map(({ name }) => name).sort();
}

test('a host that leaves and joins again has its former id and subnet', async () => {
  const { node, lease } = await template.join(token, vps);
  await leave(template);
  expect(await template.join(token, vps)).toMatchObject({ node, lease: { subnet: lease?.subnet } });
  await leave(template);
});

test('copies that join at the same moment become separate members', async () => {
  const [one, two] = [copy('one'), copy('two')];
  await Promise.all([one.join(token, vps), two.join(token, vps)]);
  expect(await memberNames()).toEqual(['one', 'two', 'vps']);
  holder = one.log.join().includes('key-replaced') ? two : one;
});

test('a copy neither evicts nor removes a host whose agent is stopped', async () => {
  await holder.stop();
  expect(await errorOf(copy(holder.name).join(token, vps))).toMatchObject({ code: 'name-taken' });
  const three = copy('three');
  await three.join(token, vps);
  await leave(three);
  expect(await memberNames()).toEqual(['one', 'two', 'vps']);
});

test('a copy does not get the subnet that is kept for a removed host', async () => {
  await vps.text(`member rm ${holder.name}`);
  const { lease } = await copy('four').join(token, vps);
  expect(lease?.subnet).not.toBe(holder.subnet);
  const twin = await copy(holder.name).join(token, vps);
  expect(twin.lease?.subnet).not.toBe(holder.subnet);
});
