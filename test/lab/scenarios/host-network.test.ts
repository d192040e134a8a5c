/**
 * Hosts whose network is not as simple as that of a lab: further routing tables, several addresses on an interface, and
 * an interface that gets another name or a bridge. Containers keep talking, and nobody has to tell the agent anything.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { becomes, passes, readOnce } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import { containers, directPaths, healthy, type Named, startCluster } from '../../support/lab/cluster.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import { reaches } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const OWN = '10.99.1.12';
let a: Agent;
let b: Agent;
let host: Host;
let box: Named<Container>;

useLab(async (lab) => {
  const l2 = await lab.l2('lan');
  const first = await lab.host('a', { l2, address: '10.99.1.11/24', gateway: '10.99.1.1' });
  host = await lab.host('b', { l2, address: `${OWN}/24`, gateway: '10.99.1.1' });
  const cluster = await startCluster([first, host]);
  await directPaths(cluster.agents);
  [a, b] = [cluster.agent('a'), cluster.agent('b')];
  box = await containers(lab, cluster.agents);
});

const talk = (): Promise<void> => reaches(box('a'), box('b').address);

/** Waits until the agent has seen all changes so far: gives the link another MTU, and waits until the agent knows it. */
async function seen(mtu: number): Promise<void> {
  await host.ip(`link set eth0 mtu ${mtu}`);
  await b.shows({ lease: { mtu } });
}

test('VPN and source-based routing tables do not divert container traffic', async () => {
  await host.configure([
    'link add vpn0 type bridge',
    'link set vpn0 up',
    'route add 10.0.0.0/12 dev vpn0 table 52',
    'rule add lookup 52 priority 5270',
    'route add 10.99.1.0/24 dev eth0 table 100',
    'route add default via 10.99.1.1 table 100',
    `rule add from ${OWN} lookup 100 priority 100`,
  ]);
  await talk();
  await host.run(['ping', '-c1', '-W2', '-I', OWN, box('a').address]);
});

test("adding a second address, or re-adding the host's own, changes nothing", async () => {
  await host.ip('address add 192.168.50.5/24 dev eth0');
  await host.ip('address add 10.99.1.100/32 dev eth0');
  await seen(1490);
  expect((await readOnce(b.status())).node.publicIp).toBe(OWN);
  await host.ip(`address delete ${OWN}/24 dev eth0`);
  await seen(1480);
  await b.shows({ node: { publicIp: expect.not.stringContaining(OWN) } });
  await host.configure([`address add ${OWN}/24 dev eth0`, 'route replace default via 10.99.1.1']);
  await seen(1470);
  await b.shows({ node: { publicIp: OWN } });
  // A start prefers the address of the stored lease. The MTU shows that the lease is the newest, not the first.
  await passes('the lease on disk is up to date', async () => {
    const { body } = JSON.parse(readFileSync(join(b.dataDir, 'dataplane.json'), 'utf8'));
    expect(body.snapshot.own.attributes).toMatchObject({ publicIp: OWN, linkMtu: 1470 });
  });
  await b.restart();
  expect((await readOnce(b.status())).node.publicIp).toBe(OWN);
  await talk();
});

test('the host sends from its announced address, and keeps its routes if that goes while no agent runs', async () => {
  const { address } = box('a');
  const route = (): Promise<string> => host.ip(`route get ${address}`);
  // An agent that saw the moment without an address would leave the direct path for a minute.
  b.program.kill('SIGSTOP');
  // The address that was added first in the peer's subnet is the kernel's choice.
  await host.configure([
    `address delete ${OWN}/24 dev eth0`,
    'address add 10.99.1.112/24 dev eth0',
    `address add ${OWN}/24 dev eth0`,
  ]);
  b.program.kill('SIGCONT');
  await becomes('the route', route, expect.stringContaining(`dev eth0 src ${OWN} `));
  await reaches(host, address);
  await b.stop();
  await host.ip(`address delete ${OWN}/24 dev eth0`);
  expect(await route()).toContain('via 10.99.1.11 dev eth0 src 10.99.1.112 ');
  await host.ip(`address add ${OWN}/24 dev eth0`);
  await talk();
  await b.agent();
});

test('a link-local address is used only during a DHCP outage', async () => {
  const announces = (publicIp: string) => b.shows({ node: { publicIp } });
  await host.configure(['address flush dev eth0', 'address add 169.254.7.7/16 dev eth0 scope link']);
  await announces('169.254.7.7');
  await host.ip('address add 10.99.1.44/24 dev eth0');
  await announces('10.99.1.44');
  await host.configure([
    'address flush dev eth0',
    `address add ${OWN}/24 dev eth0`,
    'route replace default via 10.99.1.1',
  ]);
  await announces(OWN);
  await talk();
});

test('a mistyped --iface is not stored when the start fails', async () => {
  await b.stop();
  b.start(['agent', '--iface', 'eht0']);
  await b.reports('no-interface', 'eht0');
  await b.shows({ ready: false });
  await b.restart();
  await b.shows({ node: { iface: 'eth0', publicIp: OWN } });
});

test('an interface that has another name after a restart is found again', async () => {
  await b.stop();
  await host.configure([
    'link set eth0 down',
    'link set eth0 name lan0',
    'link set lan0 up',
    'route replace default via 10.99.1.1',
  ]);
  await b.agent();
  await b.shows({ node: { iface: 'lan0', publicIp: OWN } });
  await talk();
});

test('the agent follows its interface when that is added to a bridge', async () => {
  await host.configure([
    'link add br0 type bridge',
    'address flush dev lan0',
    'link set lan0 master br0',
    'address add 10.99.1.22/24 dev br0',
    'link set br0 up',
    'route replace default via 10.99.1.1',
  ]);
  await b.shows({ node: { iface: 'br0', publicIp: '10.99.1.22' } });
  await talk();
  await healthy([a]);
});
