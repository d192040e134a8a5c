/** Two hosts reach each other only by the interface `vpn0`. Their default routes lead to separate LANs. */
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'vitest';
import { becomes, until } from '../../support/eventually.ts';
import { containing } from '../../support/expected.ts';
import { Agent } from '../../support/lab/agent.ts';
import { containers, type Named, routed } from '../../support/lab/cluster.ts';
import type { Container, L2 } from '../../support/lab/lab.ts';
import { reaches } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { makeWire } from '../../support/lab/wire.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';

let vpn: L2;
/** The only voter. */
let a: Agent;
let b: Agent;
let box: Named<Container>;

useLab(async (lab) => {
  vpn = await lab.l2('vpn');
  const agent = async (name: string, n: number): Promise<Agent> => {
    const l2 = await lab.l2(`lan-${name}`);
    return new Agent(await lab.host(name, { l2, address: `192.168.${n}.10/24`, gateway: `192.168.${n}.1` }));
  };
  [a, b] = await Promise.all([agent('a', 1), agent('b', 2)]);
  await Promise.all([startVpn(a, '100.64.0.1'), startVpn(b, '100.64.0.2')]);
  const { token } = await a.init(['--peers', '100.64.0.1']);
  await b.join(token, ['100.64.0.1']);
  await routed([a, b]);
  box = await containers(lab, [a, b]);
});

/** The MAC stays the same, because the interface of a real VPN has none that the other side could remember. */
async function startVpn({ host }: Agent, address: string, iface = 'vpn0'): Promise<void> {
  await vpn.configure([
    `link add to-${host.name} master ${vpn.bridge} type veth peer name ${iface} address 02:00:00:00:00:0${host.name} netns ${host.netns}`,
    `link set to-${host.name} up`,
  ]);
  makeWire(vpn, `to-${host.name}`);
  await host.configure([`address add ${address}/24 dev ${iface}`, `link set ${iface} up`]);
}

async function stopVpn({ host }: Agent): Promise<void> {
  await vpn.ip(`link delete to-${host.name}`);
}

/** Waits until the other host knows this one at the address, and their containers reach each other. */
async function isReachedAt(agent: Agent, address: string): Promise<void> {
  const other = agent === a ? b : a;
  await other.showsPeer(agent.host.name, { publicIp: address });
  await reaches(box('a'), box('b').address);
  await agent.shows({ node: { publicIp: address } });
}

test('a host waits for its VPN to restart, and says so', async () => {
  await stopVpn(b);
  await becomes('the first problem of b', async () => (await b.status()).problems[0], {
    code: 'no-interface',
    text: containing('Waiting for interface vpn0 (100.64.0.2)'),
  });
  await startVpn(b, '100.64.0.2');
  await isReachedAt(b, '100.64.0.2');
});

test('the only voter starts before its VPN, lets Docker start, and announces the address that it gets later', async () => {
  await a.stop();
  await stopVpn(a);
  await a.agent();
  await a.shows({ ready: false, node: { iface: null } });
  await startVpn(a, '100.64.0.11');
  await isReachedAt(a, '100.64.0.11');
});

if (LONG)
  test('an interface with a new name and network is used if the other hosts are reachable through it', async () => {
    await a.host.ip('route add 100.65.0.0/24 dev vpn0');
    await stopVpn(b);
    await startVpn(b, '100.65.0.2', 'vpn1');
    await b.host.ip('route add 100.64.0.0/24 dev vpn1');
    await isReachedAt(b, '100.65.0.2');
  });

if (LONG)
  test('a host that an earlier release switched to its LAN address returns to the VPN', async () => {
    await b.restart(['--iface', 'eth0']);
    await until('b knows its lease with the wrong address', async () =>
      (await b.members()).some(({ publicIp }) => publicIp === '192.168.2.10'),
    );
    await b.stop();
    // A release stores the interface that it has detected, and no option.
    rmSync(join(b.dataDir, 'agent.json'));
    writeFileSync(join(b.dataDir, 'interface'), 'eth0');
    await b.agent();
    await isReachedAt(b, '100.65.0.2');
  });

if (LONG)
  test('an agent whose --iface is missing lets Docker start, and uses the interface later', async () => {
    await a.restart(['--iface', 'vpn0']);
    await a.stop();
    await stopVpn(a);
    await a.agent();
    await a.reports('no-interface', '--iface vpn0');
    await startVpn(a, '100.64.0.11');
    await a.host.ip('route add 100.65.0.0/24 dev vpn0');
    await isReachedAt(a, '100.64.0.11');
  });
