/**
 * A host with two interfaces on one LAN may send from another MAC than ARP gives for its address. The firewall of its peer
 * drops those packets at first, until the peer's probes have shown that the MAC is the cause.
 */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { until } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import { containers, directPaths, type Named, startCluster } from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { ping, startTraffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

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

test('down forgets that the host has several MACs', async () => {
  await b.stop();
  expect(await b.cli(['down'])).toMatchObject({ code: 0 });
  expect(isRemembered()).toBe(false);
});
