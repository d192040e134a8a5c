/** Hosts that join with `token create --role learner` stay learners, and drains stay, also through a recovery. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import type { NewEpoch } from '../../../src/agent/control/local-api.ts';
import type { CreatedToken } from '../../../src/api/answers.ts';
import { passes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { useLab } from '../../support/lab/use-lab.ts';

let a: Agent;
let b: Agent;
let c: Agent;
let d: Agent;
let snapshot: string;

useLab(async (lab) => {
  const l2 = await lab.l2('x');
  a = new Agent(await lab.host('a', { l2, address: '10.99.1.11/24' }));
  b = new Agent(await lab.host('b', { l2, address: '10.99.1.12/24' }));
  c = new Agent(await lab.host('c', { l2, address: '10.99.1.13/24' }));
  d = new Agent(await lab.host('d', { l2, address: '10.99.1.14/24' }));
  snapshot = join(lab.directory, 'cluster.snapshot');
  await a.init(['--iface', 'eth0']);
});

/** Waits until the members are these, each as `NAME ROLE` or `NAME ROLE drained`. */
function hasMembers(...expected: readonly string[]): Promise<void> {
  return passes('the roles and drains', async () => {
    const members = await a.members();
    const found = members.map(({ name, role, drained }) => `${name} ${role}${drained ? ' drained' : ''}`);
    expect(found.sort()).toEqual(expected);
  });
}

async function joinInOrder(token: string, agents: readonly Agent[]): Promise<void> {
  for (const agent of agents) await agent.join(token, [a.host.address]);
}

async function stopAll(): Promise<void> {
  await Promise.all([a, b, c, d].map((agent) => agent.stop()));
}

test('the cluster passes over a bound host, and promotes later hosts with an ordinary token', async () => {
  const binding = await a.json<CreatedToken>(['token', 'create', '--role', 'learner']);
  const ordinary = await a.json<CreatedToken>(['token', 'create']);
  await joinInOrder(binding.token, [b]);
  await joinInOrder(ordinary.token, [c, d]);
  await hasMembers('a voter', 'b learner', 'c voter', 'd voter');
  expect(existsSync(join(b.dataDir, 'ca.key'))).toBe(false);
});

test('a bound host does not replace a voter', async () => {
  expect(await a.refused(['member', 'demote', 'c'])).toMatchObject({ code: 'too-few-voters' });
});

test('recover keeps the binding and the drains, also if it is repeated', async () => {
  for (const node of ['a', 'b']) await a.ask('memberDrain', { node, drained: true });
  await a.json(['snapshot', 'save', snapshot]);
  await stopAll();
  const recover = ['recover', '--force-new-cluster', '--yes'];
  await a.json(recover);
  const { token, effects } = await a.json<NewEpoch>(recover);
  expect(effects).toMatchObject({ drained: ['a', 'b'], learners: ['b'] });
  await a.agent();
  await joinInOrder(token, [b, c, d]);
  await hasMembers('a voter drained', 'b learner drained', 'c voter', 'd voter');
});

test('snapshot restore keeps them for a host that returns under another leader', async () => {
  await stopAll();
  const { token } = await a.json<NewEpoch>(['snapshot', 'restore', snapshot, '--yes']);
  await a.agent();
  await joinInOrder(token, [c, d]);
  await hasMembers('a voter drained', 'c voter', 'd voter');
  await a.json(['member', 'transfer-leader', 'c']);
  await joinInOrder(token, [b]);
  await hasMembers('a voter drained', 'b learner drained', 'c voter', 'd voter');
  expect(await a.refused(['member', 'demote', 'd'])).toMatchObject({ code: 'too-few-voters' });
});

test('member resume and member promote outlast a restart of the host that restored', async () => {
  await a.ask('memberDrain', { node: 'b', drained: false });
  await a.json(['member', 'promote', 'b']);
  await a.restart();
  await a.json(['member', 'demote', 'd']);
  await hasMembers('a voter drained', 'b voter', 'c voter', 'd learner');
});
