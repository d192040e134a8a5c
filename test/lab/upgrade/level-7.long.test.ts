/**
 * An upgrade of a cluster with a named network. Host a has an nft that refuses the rules of 0.2.0, whose chain `vxlan` is a
 * keyword there; host b has one that accepts them.
 */
import { afterAll, expect, test } from 'vitest';
import { eventually, passes } from '../../support/eventually.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { Agent, executable } from '../../support/lab/agent.ts';
import { healthy, routed } from '../../support/lab/cluster.ts';
import type { Container, Lab } from '../../support/lab/lab.ts';
import { reaches, startTraffic } from '../../support/lab/probes.ts';
import { commits, documented, exchange } from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { releaseUnderTest } from '../../support/releases/releases.ts';

const released = await unpackReleasedBuild(releaseUnderTest());
afterAll(() => released[Symbol.asyncDispose]());

let lab: Lab;
let a: Agent;
let b: Agent;
let shopA: Container;
let shopB: Container;
let bridge: string;

function container({ host }: Agent, address: string): Promise<Container> {
  const gateway = address.replace(/\d+$/, '1');
  return lab.container(`shop-${host.name}${address.at(-1)}`, host, {
    bridge,
    address: `${address}/16`,
    gateway: `${gateway}/16`,
  });
}

useLab(async (made) => {
  lab = made;
  const l2 = await lab.l2('x');
  a = new Agent(await lab.host('a', { l2, address: '10.99.1.11/24', tools: 'trixie' }), released.executable);
  b = new Agent(
    await lab.host('b', { l2, address: '10.99.1.12/24', tools: 'bookworm' }),
    released.executable,
  );
  const { token } = await b.init(['--iface', 'eth0']);
  await a.join(token, [b.host.address], ['--learner']);
  await routed([a, b]);
  // The command would wait for host a until its timeout.
  b.host.start(b.commandLine(['network', 'create', 'shop']), { env: b.env });
});

test('a host that 0.2.0 has left without rules heals when it is upgraded', async () => {
  const { id } = await eventually('the network', async () => (await b.ask('networkList', {})).data[0]);
  await a.reports('firewall-refused', 'unexpected vxlan');
  await a.stop();
  await a.host.run(['sh', '-c', 'nft flush ruleset; sysctl -q net.ipv4.ip_forward=0']);
  await a.start(['agent']).line(/unexpected vxlan/);

  await a.stop();
  a.executable = executable();
  await a.agent();
  await healthy([a]);
  bridge = `tsfl-${id}`;
  [shopB, shopA] = [await container(b, '10.6.1.2'), await container(a, '10.6.2.2')];
  await reaches(shopA, shopB.address);
});

test('a named network loses no packet when a host is upgraded and rolled back', async () => {
  const traffic = await startTraffic([[shopA, shopB]]);
  for (const [path, chain] of [
    [executable(), 'tsf-vxlan'],
    [released.executable, 'vxlan'],
  ] as const) {
    await exchange(b, path);
    await commits([a, b]);
    await passes('the table is rewritten', () =>
      b.host.run(['nft', `list chain ip tsflannel-networks ${chain}`]),
    );
  }
  expect(await traffic.lost()).toBe(0);
});

test('an upgrade replaces the rules for probes and the jump in raw, and the documented downgrade undoes that', async () => {
  const marks = ['sysctl', '-n', 'net.ipv4.fwmark_reflect', 'net.ipv4.conf.eth0.src_valid_mark'];
  const jumps = async () => (await b.host.run(['iptables-save', '-t', 'raw'])).match(/^.*-j TSFLANNEL-RAW/gm);
  const bothPathsAreUp = (): Promise<void> =>
    passes('both paths are up', async () => {
      for (const agent of [a, b])
        expect((await agent.status()).peers).toMatchObject([
          { direct: { state: 'proven' }, vxlan: { state: 'proven' } },
        ]);
    });
  // As Docker 28 does for each container.
  await b.host.run(['sh', '-c', 'iptables -t raw -A PREROUTING -d 10.6.1.99 ! -i docker0 -j DROP']);
  expect(await b.host.run(marks)).toBe('1\n1\n');

  await exchange(b, executable());
  await passes('nothing is left of 0.2.0', async () => {
    expect(await b.host.ip('rule')).not.toContain('proto 139');
    expect(await b.host.ip('-4 route show table all')).not.toMatch(/table 647[34]/);
    expect(await b.host.run(marks)).toBe('0\n0\n');
    expect(await jumps()).toEqual(
      ['10.6.0.0/16', '10.5.0.0/16'].map((to) => `-A PREROUTING -d ${to} -j TSFLANNEL-RAW`),
    );
  });

  await exchange(b, released.executable);
  await b.host.run(['sh', '-ec', documented('reference/versions.md', 'downgrade')]);
  expect(await b.host.ip('route show table local proto 139')).toBe('');
  await passes('only the old jump is left', async () =>
    expect(await jumps()).toEqual(['-A PREROUTING -j TSFLANNEL-RAW']),
  );
  // A restarted agent has yet to get a reply, and the two versions now reply to each other's probes.
  await a.restart();
  await bothPathsAreUp();
});

test('a service waits for the last upgrade, while names keep resolving, and keeps its address through a recovery', async () => {
  await using engine = await FakeEngine.start();
  await a.stop();
  a = new Agent(a.host, executable(), { DOCKER_HOST: `unix://${engine.socket}` });
  await a.agent();
  await engine.runReplica('backend', 'shop', shopA.address);
  const addressOf = (agent: Agent, name: string): Promise<string> =>
    eventually(name, async () => (await agent.ask('names', { name }))[0]?.addresses[0]);
  await a.reports('service-label-unusable', 'older version');
  expect(await addressOf(b, 'backend-1')).toBe(shopA.address);

  await exchange(b, executable());
  const service = await addressOf(b, 'backend');
  await reaches(shopB, service);

  await commits([a, b]);
  for (const agent of [b, a]) await agent.stop();
  await a.host.run(['nft', 'flush', 'ruleset']);
  await a.json(['recover', '--force-new-cluster', '--yes']);
  await a.agent();
  expect(await addressOf(a, 'backend')).toBe(service);
  await reaches(await container(a, '10.6.2.3'), service);
});
