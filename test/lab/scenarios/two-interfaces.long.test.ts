/**
 * A host with two interfaces on one LAN may send from another MAC than ARP gives for its address. The firewall of its peer
 * drops those packets at first, until the peer has watched the host's MACs. Any other host keeps its MAC check.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { until } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import { containers, directPaths, type Named, routeHas, startCluster } from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { ping, startTraffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const DROP_ON_LAN = 'type filter hook prerouting priority -400; iifname eth0 ip saddr 10.5.0.0/16 drop';

let a: Agent;
let b: Agent;
let box: Named<Container>;

useLab(async (lab) => {
  const l2 = await lab.l2('lan');
  const second = { l2, address: '10.99.1.21/24' };
  const two = await lab.host('a', { l2, address: '10.99.1.11/24', gateway: '10.99.1.1', second });
  const plain = await lab.host('b', { l2, address: '10.99.1.12/24', gateway: '10.99.1.1' });
  // Either interface of such a host answers ARP for its address, and which answer wins is chance.
  const mac = /link\/ether (\S+)/.exec(await two.ip('link show eth1'))?.[1];
  await plain.ip(`neighbour add ${two.address} lladdr ${mac} dev eth0 nud permanent`);
  const cluster = await startCluster([two, plain]);
  [a, b] = [cluster.agent('a'), cluster.agent('b')];
  box = await containers(lab, cluster.agents);
});

/** Whether the firewall of a lets the containers of b in only from one MAC. */
async function checksMacOfB(): Promise<boolean> {
  const table = await a.host.run(['nft', 'list table ip tsflannel']);
  return /"eth0" \. [\da-f:]{17} \. 10\.5\.2\.0/.test(table) && !table.includes('"eth0" . 10.5.2.0');
}

/** Whether the firewall of b lets the containers of a in from any MAC. */
async function acceptsAnyMac(): Promise<boolean> {
  const { stdout } = await b.host.tryRun(['nft', 'list set ip tsflannel tsf-sources-of-any-mac-24']);
  return stdout.includes('"eth0" . 10.5.1.0');
}

function isRemembered(): boolean {
  const path = join(b.runDir, 'observed.json');
  return existsSync(path) && readFileSync(path, 'utf8').includes(`"${a.host.address}"`);
}

test("a host whose source MAC differs from ARP's gets a direct path that loses no packets", async () => {
  // The path may also be direct for a moment before b's firewall knows a MAC, so the status alone proves nothing.
  await until('b has found the cause', isRemembered);
  await until('the firewall of b accepts any MAC', acceptsAnyMac);
  await directPaths([a, b]);
  expect(await ping(box('a'), box('b').address, { count: 20, intervalMs: 10 })).toMatchObject({
    received: 20,
  });
});

test("a restart of the peer's agent loses none of its packets", async () => {
  const traffic = await startTraffic([[box('a'), box('b')]]);
  await b.restart();
  expect(await traffic.lost()).toBe(0);
  expect(await acceptsAnyMac()).toBe(true);
});

test('a short outage of the direct path does not turn off the check of a peer with one card', async () => {
  await b.host.run(['nft', `table ip outage { chain c { ${DROP_ON_LAN}; }; }`]);
  await routeHas(a.host, b.subnet, 'dev flannel.1');
  await b.host.run(['nft', 'delete table ip outage']);
  await directPaths([a, b]);
  await until('a checks the MAC of b again', checksMacOfB);
});

test('of the findings that 2.0.0 has stored, only the true one stays, and no packet is lost', async () => {
  const traffic = await startTraffic([[box('a'), box('b')]]);
  for (const [agent, peer] of [
    [a, b],
    [b, a],
  ] as const) {
    await agent.stop();
    const path = join(agent.runDir, 'observed.json');
    const varyingPeers = [{ address: peer.host.address, isCertain: true }];
    writeFileSync(path, JSON.stringify({ ...JSON.parse(readFileSync(path, 'utf8')), varyingPeers }));
    await agent.agent();
  }
  await until('a accepts any MAC of b', async () => !(await checksMacOfB()));
  await until('a checks the MAC of b again', checksMacOfB);
  await until('the firewall of b accepts any MAC', acceptsAnyMac);
  expect(await traffic.lost()).toBe(0);
});

test('down forgets that the host has several MACs', async () => {
  await b.stop();
  expect(await b.cli(['down'])).toMatchObject({ code: 0 });
  expect(isRemembered()).toBe(false);
});
