/**
 * Endpoints with the kernel's WireGuard and `"Encryption": "sites"`.
 *
 *     a 192.0.2.2 ── internet ─┬─ home 192.0.2.10 ──── b 192.168.1.50, c 192.168.1.51
 *                              └─ flat 192.0.2.20 ──── d 192.168.1.51
 */
import { expect, test } from 'vitest';
import type { PeerStatus } from '../../src/api/status.ts';
import { HANDOVER_TABLE } from '../../src/dataplane/endpoints/handover-table.ts';
import { Handovers } from '../../src/dataplane/endpoints/handovers.ts';
import { toIp } from '../../src/lib/net/ip.ts';
import type { UdpEndpoint } from '../../src/linux/desired-state.ts';
import { NftTables } from '../../src/linux/firewall/nft/nft-tables.ts';
import { passes, readOnce } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { byName, configFile, containers, type Named, routed } from '../support/lab/cluster.ts';
import { Home } from '../support/lab/home.ts';
import type { Container } from '../support/lab/lab.ts';
import { toolsOf } from '../support/lab/lab-firewall.ts';
import { dropOnHost } from '../support/lab/packet-drops.ts';
import { orderedPairs, ping, reaches, startTraffic } from '../support/lab/probes.ts';
import { bind } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

const HOSTS = ['a', 'b', 'c', 'd'];
const PATIENCE_MS = 120_000;

let flat: Home;
/** The endpoint of d at the relay. */
let relayed: UdpEndpoint;
let agent: Named<Agent>;
let container: Named<Container>;

useLab(async (lab) => {
  const wan = await lab.l2('internet');
  const line = { wan, gateway: '192.0.2.1' };
  const home = await Home.create(lab, 'home', { ...line, publicIp: '192.0.2.10' });
  flat = await Home.create(lab, 'flat', { ...line, publicIp: '192.0.2.20' });
  const server = await lab.host('a', { l2: wan, address: '192.0.2.2/24', gateway: line.gateway });
  const hosts = [server, await home.host('b', 50), await home.host('c', 51), await flat.host('d', 51)];
  agent = byName(hosts.map((host) => [host.name, new Agent(host)]));
  const config = configFile(server, { Network: '10.5.0.0/16', Encryption: 'sites' });
  const { token } = await agent('a').init(['--config', config]);
  for (const name of HOSTS.slice(1)) await agent(name).join(token, [server.address]);
  await routed(HOSTS.map(agent));
  container = await containers(lab, HOSTS.map(agent));
});

/** Waits until each of two hosts reports this of the other. */
function reported(
  one: string,
  other: string,
  expected: Partial<Record<keyof PeerStatus, unknown>>,
): Promise<void> {
  return passes(
    `${one} and ${other} report ${JSON.stringify(expected)}`,
    async () => {
      for (const [from, to] of orderedPairs([one, other]))
        expect((await agent(from).status()).peers.find(({ name }) => name === to)).toMatchObject(expected);
    },
    PATIENCE_MS,
  );
}

/** The endpoint that one host's kernel has for another. */
async function endpointAt(name: string, peer: string): Promise<UdpEndpoint> {
  const key = await publicKeyOf(peer);
  const lines = (await agent(name).host.run(['wg', 'show', 'flannel-wg', 'endpoints'])).split('\n');
  const [, ip = '', port] = lines.find((line) => line.startsWith(key))?.split(/[\t:]/) ?? [];
  return { ip: toIp(ip), port: Number(port) };
}

async function publicKeyOf(name: string): Promise<string> {
  return (await agent(name).host.run(['wg', 'show', 'flannel-wg', 'public-key'])).trim();
}

/** Sends a datagram every millisecond. The returned function ends that, and waits until all have arrived. */
async function stream(from: Container, to: Container): Promise<() => Promise<void>> {
  const [sender, receiver] = await Promise.all([bind(from, from.address, 0), bind(to, to.address, 0)]);
  receiver.setRecvBufferSize(4 << 20);
  let missing = 0;
  receiver.on('message', () => missing--);
  const timer = setInterval(() => sender.send('x', receiver.address().port, to.address, () => missing++), 1);
  return async () => {
    clearInterval(timer);
    await passes('every datagram arrives', async () => expect(missing).toBe(0));
    for (const socket of [sender, receiver]) socket.close();
  };
}

test('hosts in one home use the direct path, and an equal address in another home gets no clear text', async () => {
  await reported('b', 'c', { path: 'direct', wireguard: { via: 'local' } });
  for (const other of ['a', 'b', 'c'])
    await reported(other, 'd', {
      path: 'wireguard',
      direct: { state: 'impossible' },
      wireguard: { via: 'public' },
    });
  for (const [from, to] of orderedPairs(HOSTS)) await reaches(container(from), container(to).address);
  await reaches(agent('b').host, container('c').address);
});

test('the direct path at home survives a restart while the other agent is stopped', async () => {
  const traffic = await startTraffic([[container('b'), container('c')]], { intervalMs: 50 });
  await agent('c').kill();
  const { problems } = await readOnce(agent('c').doctor());
  expect(problems.filter((code) => /route|device/.test(code))).toEqual([]);
  await agent('b').restart();
  await passes('b has adopted the path', async () =>
    expect((await agent('b').status()).peers).toContainEqual(
      expect.objectContaining({ name: 'c', path: 'direct' }),
    ),
  );
  await agent('c').agent();
  await reported('b', 'c', { path: 'direct' });
  expect(await traffic.lost()).toBe(0);
});

test('an endpoint that is broken by hand at both ends is repaired', async () => {
  const keys = await Promise.all(['b', 'd'].map(publicKeyOf));
  const heal = await dropOnHost(flat.router, 'forward', ['udp dport 51820']);
  for (const [place, name] of ['d', 'b'].entries())
    await agent(name).host.run([
      'wg',
      'set',
      'flannel-wg',
      'peer',
      keys[place] ?? '',
      'endpoint',
      '192.0.2.99:9',
    ]);
  await heal();
  await reaches(container('b'), container('d').address);
  await reported('b', 'd', { path: 'wireguard', wireguard: { via: 'public' } });
});

test('heavy traffic returns from the relay without a loss, and the MTU follows', async () => {
  const heal = await dropOnHost(flat.router, 'forward', ['ip saddr 192.0.2.10', 'ip daddr 192.0.2.10']);
  await reported('b', 'd', { path: 'wireguard', mtu: 1376, wireguard: { via: 'relay', relay: 'a' } });
  await passes('a packet of full length', async () =>
    expect(
      (await ping(container('b'), container('d').address, { size: 1376 - 28, dontFragment: true })).received,
    ).toBe(1),
  );
  relayed = await endpointAt('b', 'd');
  await flat.router.run(['tc', 'qdisc', 'add', 'dev', 'eth0', 'root', 'netem', 'delay', '60ms']);
  const ends = await Promise.all(
    orderedPairs([container('b'), container('d')]).map(([from, to]) => stream(from, to)),
  );
  await heal();
  await reported('b', 'd', { path: 'wireguard', mtu: 1440, wireguard: { via: 'public' } });
  await Promise.all(ends.map((end) => end()));
});

test('a handover alone moves both directions of heavy traffic, without a loss', async () => {
  for (const name of ['b', 'd']) await agent(name).kill();
  const { host } = agent('b');
  const [publicKey, direct, back] = [
    await publicKeyOf('d'),
    await endpointAt('b', 'd'),
    await endpointAt('d', 'b'),
  ];
  await using handovers = new Handovers(
    new NftTables(toolsOf(host, 'nft'), null).claim(HANDOVER_TABLE, ['inet']),
  );
  const ends = await Promise.all(
    orderedPairs([container('b'), container('d')]).map(([from, to]) => stream(from, to)),
  );
  for (const [from, to] of orderedPairs([direct, relayed])) {
    handovers.add({ publicKey, from, to, isContested: true }, direct.port);
    await passes('b has moved', async () => expect(await endpointAt('b', 'd')).toEqual(to));
    await passes('the table is gone', async () =>
      expect(await host.run(['nft', 'list', 'tables'])).not.toContain(HANDOVER_TABLE),
    );
    expect([await endpointAt('b', 'd'), (await endpointAt('d', 'b')).ip]).toEqual([
      to,
      to === direct ? back.ip : relayed.ip,
    ]);
  }
  await Promise.all(ends.map((end) => end()));
});
