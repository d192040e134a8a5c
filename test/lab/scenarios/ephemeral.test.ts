/** Ephemeral hosts that vanish, return and are replaced. test/sim/ephemeral.test.ts covers the longer times. */
import { rmSync } from 'node:fs';
import { expect, test } from 'vitest';
import type { CreatedToken } from '../../../src/api/answers.ts';
import { Agent } from '../../support/lab/agent.ts';
import { useLab } from '../../support/lab/use-lab.ts';

let a: Agent;
let b: Agent;
let c: Agent;
let token: string;

useLab(async (lab) => {
  const l2 = await lab.l2('x');
  a = new Agent(await lab.host('a', { l2, address: '10.99.1.11/24' }));
  b = new Agent(await lab.host('b', { l2, address: '10.99.1.12/24' }));
  c = new Agent(await lab.host('c', { l2, address: '10.99.1.13/24' }));
  await a.init(['--iface', 'eth0']);
  ({ token } = await a.json<CreatedToken>(['token', 'create', '--ephemeral']));
  await b.join(token, [a.host.address]);
});

const snapshot = (): string => `${a.dataDir}.snapshot`;

const joinIfNeeded = (text = token): readonly string[] => [
  'join',
  text,
  a.host.address,
  '--if-needed',
  '--detach',
];

test('a host with the name of a running ephemeral host is refused when its wait is over', async () => {
  const error = await c.refused([...joinIfNeeded(), '--name', 'b', '--wait-for-cluster', '1ms']);
  expect(error).toMatchObject({ code: 'replacement-pending', exitCode: 7 });
  await c.join(token, [a.host.address]);
});

test('hosts that vanish together are counted and cause a warning, but no host is degraded', async () => {
  await Promise.all([b.stop(), c.stop()]);
  for (const agent of [b, c]) await agent.host.ip('link set eth0 down');
  await a.reports('ephemeral-hosts-vanished');
  await a.prints(['member', 'ls'], '0 up, 2 gone');
  await a.prints(['status'], '0 up, 2 gone');
  await a.prints(['status', '--all'], 'healthy: 3 hosts, 1 voter');
  await a.json(['status', '--wait', 'healthy']);
});

test('a pruned host says that it was removed, also after a join with a revoked token', async () => {
  await a.json(['member', 'prune', '--down-for', '1ms', '--yes']);
  await a.reportsOnly([]);
  for (const agent of [b, c]) await agent.host.ip('link set eth0 up');
  await b.agent();
  const revoked = await a.createToken();
  await a.json(['token', 'rm', revoked]);
  expect(await b.refused(joinIfNeeded(revoked))).toMatchObject({ code: 'token-revoked' });
  await b.reports('removed');
});

test('a removed host that is admitted but gets no subnet has its agent again', async () => {
  // Without the record of the first join, --if-needed accepts another --subnet.
  rmSync(`${b.dataDir}/setup.json`);
  expect(await b.refused([...joinIfNeeded(), '--subnet', a.subnet])).toMatchObject({ code: 'lease-taken' });
  await b.reports('removed');
});

test('join --if-needed brings a removed host back with its subnet', async () => {
  const { subnet } = b;
  expect(await b.json(joinIfNeeded())).toMatchObject({ changed: true, lease: { subnet } });
  await a.showsPeer('b', { ephemeral: true, path: 'direct' });
  await b.shows({ health: 'healthy' });
});

test('a host that comes back to another subnet is told what Docker needs', async () => {
  const { subnet } = c;
  await a.json(['lease', 'reserve', subnet, 'a']);
  const { code, stdout, stderr } = await c.cli(joinIfNeeded());
  expect([code, stdout + stderr]).toEqual([0, expect.stringContaining('restart Docker')]);
  expect(c.subnet).not.toBe(subnet);
});

test('join --if-needed does not undo member rm', async () => {
  await a.json(['member', 'rm', 'b']);
  await b.reports('removed');
  expect(await b.refused(joinIfNeeded())).toMatchObject({ code: 'removed' });
  await b.stop();
  expect(await b.refused(joinIfNeeded())).toMatchObject({ code: 'removed' });
});

test('join --if-needed succeeds without a voter, and warns of a bridge in the subnet of another host', async () => {
  await a.json(['snapshot', 'save', snapshot()]);
  await a.stop();
  await c.host.configure([
    'link add cni0 type bridge',
    `address add ${a.gateway} dev cni0`,
    'link set cni0 up',
  ]);
  await c.reports('bridge-on-foreign-subnet');
  const { code, stdout } = await c.cli(joinIfNeeded());
  expect([code, stdout]).toEqual([0, expect.stringContaining(`Warning: The bridge cni0 has ${a.subnet}`)]);
  await c.host.ip('link delete cni0');
  await c.shows({ routes: { foreign: 0 } });
});

test('after a restore, join --if-needed fails with the old token, and brings the host back with a new token', async () => {
  const { subnet } = c;
  await a.json(['snapshot', 'restore', snapshot(), '--yes']);
  await Promise.all([a.agent(), c.json(['down', '--yes'])]);
  expect(await c.refused(joinIfNeeded())).toMatchObject({ code: 'newer-epoch', exitCode: 7 });
  await c.shows({ ready: true });
  ({ token } = await a.json<CreatedToken>(['token', 'create', '--ephemeral']));
  expect(await c.json(joinIfNeeded())).toMatchObject({ changed: true, lease: { subnet } });
  await a.showsPeer('c', { ephemeral: true });
  expect(await c.json(joinIfNeeded())).toMatchObject({ changed: false });
});
