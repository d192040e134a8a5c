/**
 * Two homes behind one carrier-grade NAT. Their hosts have the same public and the same local address, and no IPv6.
 *
 *     vps 203.0.113.10 ── internet ── carrier 192.0.2.10 ──┬── home 100.64.0.2 ── c 192.168.1.50
 *                                                          └── home 100.64.0.3 ── e 192.168.1.50
 */
import { afterAll, expect, test } from 'vitest';
import { bridgeOf } from '../../src/cluster/state/networks/named-network.ts';
import { becomes, eventually } from '../support/eventually.ts';
import { FakeEngine } from '../support/fakes/fake-engine.ts';
import { Agent } from '../support/lab/agent.ts';
import { configFile, healthy } from '../support/lab/cluster.ts';
import { Home } from '../support/lab/home.ts';
import type { Container, Lab } from '../support/lab/lab.ts';
import { ping, reaches } from '../support/lab/probes.ts';
import { useLab } from '../support/lab/use-lab.ts';

const NETWORK = {
  Network: '10.5.0.0/16',
  EnableIPv6: true,
  IPv6Network: 'fd05::/48',
  Encryption: 'wireguard',
};
const RELAYED_MTU = 1376;

let lab: Lab;
let vps: Agent;
let c: Agent;
let e: Agent;
const engines: FakeEngine[] = [];

afterAll(async () => {
  for (const engine of engines) await engine[Symbol.asyncDispose]();
});

useLab(async (made) => {
  lab = made;
  const [centre, wan] = [await lab.l2('centre'), await lab.l2('provider')];
  await lab.router('internet', [
    { l2: centre, address: '203.0.113.1/24' },
    { l2: wan, address: '192.0.2.1/24' },
  ]);
  const line = { wan, gateway: '192.0.2.1', publicIp: '192.0.2.10' };
  const carrier = await Home.create(lab, 'carrier', { ...line, ports: 'random', prefix: '100.64.0' });
  const atHome = async (name: string, publicIp: string): Promise<Agent> => {
    const home = await Home.create(lab, `h${name}`, { wan: carrier.lan, gateway: '100.64.0.1', publicIp });
    const engine = await FakeEngine.start();
    engines.push(engine);
    return new Agent(await home.host(name, 50), undefined, { DOCKER_HOST: `unix://${engine.socket}` });
  };
  [c, e] = [await atHome('c', '100.64.0.2'), await atHome('e', '100.64.0.3')];
  vps = new Agent(await lab.host('vps', { l2: centre, address: '203.0.113.10/24', gateway: '203.0.113.1' }));
  await vps.host.ip('address add 2001:db8::10/64 dev eth0');
  const { token } = await vps.init(['--config', configFile(vps.host, NETWORK)]);
  for (const agent of [c, e]) {
    const { fix } = await agent.refused(['join', token, vps.host.address, '--timeout', '60s']);
    await agent.host.ip(/"ip (.*)"/.exec(fix)?.[1] ?? fix);
    await agent.join(token, [vps.host.address]);
  }
  await c.showsPeer('e', { path: 'wireguard', mtu: RELAYED_MTU, wireguard: { relay: 'vps' } });
});

test('the cluster is healthy, and the relay carries IPv6', async () => {
  await healthy([vps, c, e]);
  await reaches(c.host, e.subnets[1]?.replace(/\/.*/, '') ?? '');
});

test('a named network carries full-size packets through the relay, also to a service, and refuses larger ones', async () => {
  const network = await vps.ask('networkCreate', { name: 'back', subnet: null, internal: false });
  const containerOn = async ({ host }: Agent): Promise<Container> => {
    const { slice, gateway } = network.hosts.find(({ node }) => node.name === host.name) ?? {};
    const length = slice?.replace(/.*\//, '');
    return await lab.container(`n${host.name}`, host, {
      address: `${gateway?.replace(/\d+$/, '2')}/${length}`,
      gateway: `${gateway}/${length}`,
      bridge: bridgeOf(network),
    });
  };
  const [from, to] = [await containerOn(c), await containerOn(e)];
  await reaches(from, to.address);
  const sized = (mtu: number) => ping(from, to.address, { size: mtu - 28, dontFragment: true });
  await becomes('a full-size ping', () => sized(RELAYED_MTU), { received: 1 });
  expect(await sized(RELAYED_MTU + 1)).toMatchObject({ received: 0 });
  await engines[1]?.runReplica('backend', 'back', to.address);
  const service = await eventually(
    'the service',
    async () => (await c.ask('names', { name: 'backend' }))[0]?.addresses[0],
  );
  await reaches(from, service);
  await becomes(
    'a full-size ping of the service',
    () => ping(from, service, { size: RELAYED_MTU - 28, dontFragment: true }),
    { received: 1 },
  );
});

test('a host that reboots without a quorum reaches the others again', async () => {
  for (const agent of [vps, c]) await agent.kill();
  await c.host.ip('link delete flannel-wg');
  await c.host.run(['nft', 'flush', 'ruleset']);
  await c.agent();
  for (const other of [vps, e]) await reaches(c.host, other.tunnelAddress);
});
