/** The only voter returns at a new address, in an encrypted cluster with machines in two homes. */
import { expect, test } from 'vitest';
import { until } from '../support/eventually.ts';
import type { Agent } from '../support/lab/agent.ts';
import type { Container } from '../support/lab/lab.ts';
import { ping } from '../support/lab/probes.ts';
import { quotedCommand, type RentedServer, rentedServer, SERVER_NAME } from '../support/lab/rented-server.ts';
import { useLab } from '../support/lab/use-lab.ts';

/** The time that docs/guides/nat.md promises. */
const PROMISED_MS = 30_000;

let site: RentedServer;
let nas: Agent;
let office: Agent;
const boxes = new Map<Agent, Container>();

useLab(async (lab) => {
  site = await rentedServer(lab);
  nas = await site.machine(await site.home('home', '192.0.2.10'), 'nas', 50);
  office = await site.machine(await site.home('away', '192.0.2.20'), 'office', 50);
  await site.publish('203.0.113.10');
  const { token } = await site.vps.init(['--encryption', 'wireguard', '--dns-name', SERVER_NAME]);
  for (const agent of [nas, office]) await agent.join(token, [SERVER_NAME]);
  for (const agent of [site.vps, nas, office]) boxes.set(agent, await agent.container(lab));
});

async function isReached(from: Agent, to: Agent): Promise<boolean> {
  const [source, target] = [boxes.get(from), boxes.get(to)];
  return source !== undefined && target !== undefined && (await ping(source, target.address)).received === 1;
}

async function trafficIsBack(timeoutMs?: number): Promise<void> {
  const reached = (agent: Agent): Promise<void> =>
    until(`${agent.host.name} reaches the server`, () => isReached(agent, site.vps), timeoutMs);
  await Promise.all([nas, office].map(reached));
}

test('traffic returns without a command once the DNS name has the new address', async () => {
  await trafficIsBack();
  await site.move('203.0.113.20');
  for (const agent of [nas, office]) await agent.reports('no-quorum');
  expect(await isReached(nas, site.vps)).toBe(false);
  await site.publish('203.0.113.20');
  await trafficIsBack(PROMISED_MS);
});

test('a machine that was given the address tells one in another home through their tunnel', async () => {
  await until('the homes are connected without the server', async () => {
    const peer = (await nas.status()).peers.find(({ name }) => name === 'office');
    return peer?.path === 'wireguard' && peer.wireguard?.relay === null;
  });
  await site.move('203.0.113.30');
  const { fix } = await site.vps.reports('address-unconfirmed', { fix: '203.0.113.30' });
  await nas.json(quotedCommand(fix));
  await trafficIsBack();
});
