/** The data directory of a host is copied to a machine with another address, as when a virtual machine is cloned. */
import { cpSync, rmSync } from 'node:fs';
import { basename, join } from 'node:path';
import { expect, test } from 'vitest';
import { until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { containers, fourHosts, healthy, type Named, startCluster } from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { ping } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** The only voter. */
let a: Agent;
let b: Agent;
let clone: Agent;
let box: Named<Container>;

useLab(async (lab) => {
  const hosts = await fourHosts(lab);
  const cluster = await startCluster([hosts.a, hosts.b]);
  [a, b, clone] = [cluster.agent('a'), cluster.agent('b'), new Agent(hosts.c)];
  box = await containers(lab, cluster.agents);
});

function copy(original: Agent): void {
  rmSync(clone.dataDir, { recursive: true, force: true });
  // The temporary files of a running agent may vanish during the copy.
  cpSync(original.dataDir, clone.dataDir, {
    recursive: true,
    filter: (path) => !basename(path).startsWith('.'),
  });
}

/** Expects that the clone is refused and has drawn no traffic. Resolves with the text and the advice of the error. */
async function startClone(): Promise<string> {
  const { exitCode, text, fix } = await clone.refused(['agent']);
  expect(exitCode).toBe(6);
  expect(await clone.host.ip('route show proto 139')).toBe('');
  expect(await ping(box('a'), box('b').address)).toMatchObject({ received: 1 });
  return `${text} ${fix}`;
}

test('the clone of a running learner is refused, and both other hosts report it', async () => {
  copy(b);
  expect(await startClone()).toMatch(/original host is running.*down --purge/);
  for (const agent of [a, b])
    await agent.reports('copy-refused', `host b was started at ${clone.host.address}`);
});

test('a rejected clone stays rejected while the original is switched off', async () => {
  await b.stop();
  await b.host.ip('link set eth0 down');
  expect((await clone.refused(['agent'])).fix).toContain(join(clone.dataDir, 'copied'));
  await b.host.configure(['link set eth0 up', 'route replace default via 10.99.1.1']);
  await b.agent();
  await healthy([a, b]);
});

test('the clone of the leader is refused, also if its database was copied in the middle of a write', async () => {
  copy(a);
  rmSync(join(clone.dataDir, 'raft', 'CURRENT'));
  expect(await startClone()).toContain('original host is running');
  copy(a);
  expect(await startClone()).toContain('original host is running');
});

test('a clone is refused while only the agent of the original is stopped', async () => {
  await b.stop();
  copy(b);
  expect(await startClone()).toContain('another machine still serves its subnet');
});

test('a copy of a host takes over once the original is switched off', async () => {
  await b.host.ip('link set eth0 down');
  await clone.agent();
  await a.shows({ peers: [{ publicIp: clone.host.address }] });
  expect(clone.subnet).toBe(b.subnet);
  await until(
    'a reports no copy',
    async () => !JSON.stringify((await a.status()).problems).includes('copy of host b'),
  );
});

test('the only voter advertises its new address in invitations, even if no member has confirmed it', async () => {
  await clone.kill();
  await clone.host.ip('link set eth0 down');
  await a.host.configure([
    `address delete ${a.host.address}/24 dev eth0`,
    'address add 10.99.1.21/24 dev eth0',
  ]);
  await a.reports('address-unconfirmed', { fix: 'tsflannel member rm' });
  expect(await a.json(['token', 'create'])).toMatchObject({
    joinCommand: expect.stringMatching(/ 10\.99\.1\.21$/),
  });
});
