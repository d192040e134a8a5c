/** From 0.3.0 to a restricted network, and back as docs/guides/upgrading.md describes. */
import { join } from 'node:path';
import { afterAll, expect, test } from 'vitest';
import { Agent, executable } from '../../support/lab/agent.ts';
import { routed } from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { ping, reaches } from '../../support/lab/probes.ts';
import { commits, exchange } from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { releaseUnderTest } from '../../support/releases/releases.ts';

const ENFORCE = ['network', 'update', 'shop', '--policy', 'enforce'];

const released = await unpackReleasedBuild(releaseUnderTest());
afterAll(() => released[Symbol.asyncDispose]());

let a: Agent;
let b: Agent;
let shopA: Container;
let shopB: Container;
let snapshot: string;

useLab(async (lab) => {
  const l2 = await lab.l2('x');
  a = new Agent(await lab.host('a', { l2, address: '10.99.1.11/24' }), released.executable);
  b = new Agent(await lab.host('b', { l2, address: '10.99.1.12/24' }), released.executable);
  const { token } = await a.init(['--iface', 'eth0']);
  await b.join(token, [a.host.address], ['--learner']);
  await routed([a, b]);
  await a.json(['network', 'create', 'shop']);
  const bridge = `tsfl-${(await a.ask('networkList', {})).data[0]?.id}`;
  shopA = await lab.container('shop-a', a.host, { bridge, address: '10.6.1.2/16', gateway: '10.6.1.1/16' });
  shopB = await lab.container('shop-b', b.host, { bridge, address: '10.6.2.2/16', gateway: '10.6.2.1/16' });
  snapshot = join(lab.directory, 'before.snapshot');
});

test('restrictions and draining wait for the last upgrade, and change nothing until then', async () => {
  await exchange(a, executable());
  await commits([a, b]);
  for (const command of [ENFORCE, ['member', 'drain', 'a']])
    expect((await a.refused(command)).text).toContain('(feature level 9) on b.');
  await reaches(shopA, shopB.address);
});

test('after the last upgrade, a policy closes a network that 0.3.0 has created', async () => {
  await a.json(['snapshot', 'save', snapshot]);
  await exchange(b, executable());
  await commits([a, b]);
  await a.json(ENFORCE);
  expect(await ping(shopA, shopB.address)).toMatchObject({ received: 0 });
});

test('opening the network and restoring the snapshot lead back to 0.3.0', async () => {
  await a.json(['network', 'update', 'shop', '--policy', 'open', '--egress', 'all']);
  for (const agent of [a, b]) {
    await agent.stop();
    expect(await agent.host.run(['nft', 'list', 'tables'])).not.toMatch(/policy|restricted/);
    agent.executable = released.executable;
  }
  await a.json(['snapshot', 'restore', snapshot, '--yes']);
  await a.agent();
  const { token } = await a.json<{ token: string }>(['token', 'create']);
  await b.join(token, [a.host.address]);
  await routed([a, b]);
  await reaches(shopA, shopB.address);
});
