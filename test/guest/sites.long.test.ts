/**
 * An encrypted cluster of five hosts in four places, with the kernel's WireGuard. Every host joins with the plain line.
 *
 *     a 203.0.113.10 ──┐               ┌── home 192.0.2.10, keeps ports ──── c 192.168.1.50, d 192.168.1.51
 *                      ├── internet ───┤
 *     b 198.51.100.10 ─┘               └── flat 192.0.2.20, random ports ─── e 192.168.1.50
 *
 * Each step prints how long traffic took to recover.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import type { PeerStatus } from '../../src/api/status.ts';
import { becomes, eventually, passes, readOnce, until } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import {
  byName,
  configFile,
  containers,
  healthy,
  leaderOf,
  type Named,
  routed,
} from '../support/lab/cluster.ts';
import { Home } from '../support/lab/home.ts';
import type { Container, Host, L2, Lab } from '../support/lab/lab.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { dropOnHost } from '../support/lab/packet-drops.ts';
import { orderedPairs, ping, reaches, startTraffic } from '../support/lab/probes.ts';
import { useLab } from '../support/lab/use-lab.ts';

const HOSTS = ['a', 'b', 'c', 'd', 'e'];
const NETWORK = {
  Network: '10.5.0.0/16',
  EnableIPv6: true,
  IPv6Network: 'fd05::/48',
  Encryption: 'wireguard',
};
/** The guest's one core cannot answer the usual hundred pings a second for every pair. */
const GENTLY = { intervalMs: 200 };

let lab: Lab;
let internet: Namespace;
let provider: L2;
let home: Home;
let token: string;
let agent: Named<Agent>;
let container: Named<Container>;

useLab(async (made) => {
  lab = made;
  const [west, east] = [await lab.l2('west'), await lab.l2('east')];
  provider = await lab.l2('provider');
  internet = await lab.router('internet', [
    { l2: west, address: '203.0.113.1/24' },
    { l2: east, address: '198.51.100.1/24' },
    { l2: provider, address: '192.0.2.1/24' },
  ]);
  const line = { wan: provider, gateway: '192.0.2.1' };
  home = await Home.create(lab, 'home', { ...line, publicIp: '192.0.2.10' });
  const flat = await Home.create(lab, 'flat', { ...line, publicIp: '192.0.2.20', ports: 'random' });
  const hosts = [
    await lab.host('a', { l2: west, address: '203.0.113.10/24', gateway: '203.0.113.1' }),
    await lab.host('b', { l2: east, address: '198.51.100.10/24', gateway: '198.51.100.1' }),
    await home.host('c', 50),
    await home.host('d', 51),
    await flat.host('e', 50),
  ];
  agent = byName((await Promise.all(hosts.map(agentOn))).map((one) => [one.host.name, one]));
  ({ token } = await agent('a').init(['--config', configFile(agent('a').host, NETWORK)]));
  for (const name of HOSTS.slice(1)) await agent(name).join(token, [agent('a').host.address]);
  await routed(HOSTS.map(agent));
  container = await containers(lab, HOSTS.map(agent));
});

/** A network with IPv6 needs such an address on each host. It leads nowhere: the tunnel carries both families over IPv4. */
async function agentOn(host: Host): Promise<Agent> {
  await host.ip(`address add fd00:${host.name.charCodeAt(0)}::1/64 dev eth0`);
  return new Agent(host);
}

async function peer(from: string, to: string): Promise<PeerStatus | undefined> {
  return (await agent(from).status()).peers.find(({ name }) => name === to);
}

/** Waits until both hosts report a working tunnel with this kind of endpoint. */
function connected(one: string, other: string, via: string): Promise<void> {
  return passes(
    `${one} and ${other} are connected by way of "${via}"`,
    async () => {
      for (const [from, to] of orderedPairs([one, other]))
        expect(await peer(from, to)).toMatchObject({ path: 'wireguard', wireguard: { via } });
    },
    120_000,
  );
}

async function relayOf(from: string, to: string): Promise<string> {
  await connected(from, to, 'relay');
  return await eventually(
    `the relay from ${from} to ${to}`,
    async () => (await peer(from, to))?.wireguard?.relay ?? undefined,
  );
}

/** Waits until the containers of each pair reach each other, and prints how long that took. */
async function recovery(what: string, pairs: readonly (readonly [string, string])[]): Promise<void> {
  const startMs = performance.now();
  await Promise.all(pairs.map(([from, to]) => reaches(container(from), container(to).address)));
  process.stdout.write(`${what}: ${((performance.now() - startMs) / 1000).toFixed(1)} s\n`);
}

/** Cuts a host off from the internet. */
function unplug(name: string): Promise<() => Promise<void>> {
  const { address } = agent(name).host;
  return dropOnHost(internet, 'forward', [`ip saddr ${address}`, `ip daddr ${address}`]);
}

const WITH_HOME = ['a', 'b', 'e'].flatMap((from) => ['c', 'd'].map((to) => [from, to] as const));

test('each pair of hosts takes the best path, and the cluster is healthy', async () => {
  await connected('c', 'd', 'local');
  await connected('c', 'e', 'relay');
  await connected('d', 'e', 'relay');
  for (const server of ['a', 'b'])
    for (const other of HOSTS.filter((name) => name > server)) await connected(server, other, 'public');
  await healthy(HOSTS.map(agent));
});

test('all containers exchange full-size packets in both families', async () => {
  for (const [from, to] of orderedPairs(HOSTS)) {
    const isRelayed = [from, to].includes('e') && ![from, to].some((name) => name < 'c');
    const mtu = isRelayed ? 1376 : 1440;
    await becomes(`the path from ${from} to ${to}`, () => peer(from, to), { mtu });
    for (const address of container(to).addresses) {
      const size = mtu - (address.includes(':') ? 48 : 28);
      await becomes(
        `a ping from ${from} to ${address}`,
        () => ping(container(from), address, { size, dontFragment: true }),
        { ttl: 62 },
      );
    }
  }
});

test('a TCP stream passes the relay, which sees only ciphertext', async () => {
  const relay = agent(await relayOf('c', 'e')).host;
  // The guest is too slow to follow a dump of every packet line by line.
  const file = join(relay.directory, 'relay.pcap');
  const capture = relay.start([
    'sh',
    '-c',
    `exec tcpdump -i any -s 1600 -B 16384 --immediate-mode -U -w - >${file}`,
  ]);
  const headers = (): Promise<string> => relay.run(['sh', '-c', `tcpdump -n -r - <${file}`]);
  await capture.line(/listening on/);
  const server = container('e').start(['sh', '-c', 'busybox nc -l -p 7000 -e busybox wc -c']);
  await passes('the stream arrives', async () => {
    const send = `yes top-secret | head -c 100000 | busybox nc ${container('e').address} 7000`;
    expect((await container('c').run(['sh', '-c', send])).trim()).toBe('100000');
  });
  await passes('the capture has the packets of the stream', async () => {
    const forwarded = (await headers()).match(/flannel-wg Out .* UDP, length 1\d{3}/g) ?? [];
    expect(forwarded.length).toBeGreaterThan(70);
  });
  await Promise.all([server.stop(), capture.stop('SIGINT')]);
  expect(readFileSync(file).includes('top-secret')).toBe(false);
  expect(await headers()).not.toContain(container('e').address);
});

test('hosts behind NAT do not vote, and every host sees all others', async () => {
  const learners = (await readOnce(agent('a').members())).filter(({ role }) => role === 'learner');
  expect(learners.map(({ name }) => name)).toEqual(expect.arrayContaining(['c', 'd', 'e']));
  await passes('e sees all hosts', async () => {
    const { code, stdout } = await agent('e').cli(['status', '--all']);
    expect([code, stdout]).toEqual([0, expect.not.stringMatching(/unreachable|not responding/)]);
  });
  await agent('c').prints(['paths'], 'relay');
  await becomes(
    'the findings of doctor',
    async () => (await agent('c').doctor()).problems.filter((code) => !code.endsWith('voter-alone')),
    [],
  );
});

test('a relay that dies is replaced', async () => {
  const first = await relayOf('c', 'e');
  const plugIn = await unplug(first);
  await recovery('a dead relay', orderedPairs(['c', 'e']));
  await passes('another relay', async () => expect(await relayOf('c', 'e')).not.toBe(first));
  await plugIn();
  await healthy(HOSTS.map(agent));
});

test('a relay that dies is replaced while the agent of one end is stopped', async () => {
  const first = await relayOf('c', 'e');
  await agent('e').kill();
  const plugIn = await unplug(first);
  await recovery('a dead relay and a stopped agent', orderedPairs(['c', 'e']));
  await plugIn();
  await agent('e').agent();
  await healthy(HOSTS.map(agent));
});

test('a new public address is followed', async () => {
  await home.changeAddress('192.0.2.77');
  await recovery('a new public address', WITH_HOME);
  await passes('the address is on record', async () => {
    for (const name of ['c', 'd']) expect((await peer('b', name))?.publicIp).toBe('192.0.2.77');
  });
  await healthy(HOSTS.map(agent));
});

test('a new public address is followed while the agents at home are stopped, and no packet is lost afterwards', async () => {
  for (const name of ['c', 'd']) await agent(name).kill();
  await home.changeAddress('192.0.2.78');
  await recovery('a new public address without agents', WITH_HOME);
  const traffic = await startTraffic(
    WITH_HOME.map(([from, to]) => [container(from), container(to)]),
    GENTLY,
  );
  // An agent that starts compares every endpoint with the records, which are out of date.
  await agent('b').restart();
  for (const name of ['c', 'd']) await agent(name).agent();
  await healthy(HOSTS.map(agent));
  expect(await traffic.lost()).toBe(0);
});

test('killing and restarting every agent costs no packet', async () => {
  const pairs = [...WITH_HOME, ['c', 'd'] as const, ['a', 'e'] as const];
  const traffic = await startTraffic(
    pairs.map(([from, to]) => [container(from), container(to)]),
    GENTLY,
  );
  for (const name of HOSTS) await agent(name).kill();
  for (const name of HOSTS) await agent(name).agent();
  await healthy(HOSTS.map(agent));
  expect(await traffic.lost()).toBe(0);
});

test('two routers that keep ports connect directly, fall back to a relay, and return', async () => {
  const cottage = await Home.create(lab, 'cottage', {
    wan: provider,
    gateway: '192.0.2.1',
    publicIp: '192.0.2.30',
  });
  const f = await agentOn(await cottage.host('f', 51));
  await f.join(token, [agent('a').host.address]);
  const all = [...HOSTS.map(agent), f];
  agent = byName(all.map((one) => [one.host.name, one]));
  container = byName([
    ...HOSTS.map((name) => [name, container(name)] as const),
    ['f', await f.container(lab)],
  ]);
  await connected('c', 'f', 'public');
  const heal = await dropOnHost(cottage.router, 'forward', [
    `ip saddr ${home.publicIp}`,
    `ip daddr ${home.publicIp}`,
  ]);
  await recovery('a blocked direct path', orderedPairs(['c', 'f']));
  await connected('c', 'f', 'relay');
  await heal();
  await connected('c', 'f', 'public');
  expect((await f.cli(['leave', '--yes'])).code).toBe(0);
});

test('hosts behind NAT follow the log after the leader is lost', async () => {
  const third = await agentOn(
    await lab.host('g', { l2: provider, address: '192.0.2.40/24', gateway: '192.0.2.1' }),
  );
  await third.join(token, [agent('a').host.address]);
  // The hosts count three voters before the promotion is complete, and until then the first one must not fail.
  for (const voter of [agent('a'), agent('b'), third])
    await until('one voter may fail', async () => (await voter.status()).raft.failureTolerance === 1);
  const leader = await leaderOf([agent('a'), agent('b'), third]);
  await leader.kill();
  const plugIn = await dropOnHost(internet, 'forward', [
    `ip saddr ${leader.host.address}`,
    `ip daddr ${leader.host.address}`,
  ]);
  await recovery('a lost leader', orderedPairs(['c', 'e']));
  const next = await leaderOf([agent('a'), agent('b'), third]);
  await passes('a change is committed', () => next.createToken());
  const { raft } = await readOnce(next.status());
  // A further election may follow the first.
  const survivors = ['a', 'b', 'g'].filter((name) => name !== leader.host.name);
  for (const name of ['c', 'd', 'e'])
    await passes(`${name} has the change`, async () => {
      const now = (await agent(name).status()).raft;
      expect(survivors).toContain(now.leader?.name);
      expect(now.appliedIndex).toBeGreaterThanOrEqual(Number(raft.commitIndex));
    });
  await plugIn();
});
