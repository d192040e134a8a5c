/**
 * A rented server is the only voter of an encrypted cluster, and both learners are behind NAT. All lose power, the server
 * stays off, and the containers come back with each other's addresses.
 */
import { rmSync } from 'node:fs';
import { afterAll, describe, test } from 'vitest';
import type { Agent } from '../support/lab/agent.ts';
import { Home } from '../support/lab/home.ts';
import { PROJECTS, SwappingProjects } from '../support/lab/swapping-projects.ts';
import { useLab } from '../support/lab/use-lab.ts';

/** Leaves what is on the disk and the bridges that Docker would create again, but also sysctls and `unreachable` routes. */
async function cutPower(agent: Agent): Promise<void> {
  await agent.host.ip('link set eth0 down');
  await agent.kill();
  await agent.host.ip('link delete flannel-wg');
  await agent.host.run(['nft', 'flush ruleset']);
  rmSync(agent.runDir, { recursive: true });
}

async function boot(agent: Agent): Promise<void> {
  await agent.host.configure(['link set eth0 up', 'route add default via 192.168.1.1']);
  await agent.agent();
}

describe.each(['one home', 'two homes'])('with the learners in %s', (places) => {
  let site: SwappingProjects;
  let homes: ReadonlySet<Home>;

  useLab(async (lab) => {
    const cloud = await lab.l2('cloud');
    const provider = await lab.l2('provider');
    await lab.router('internet', [
      { l2: cloud, address: '203.0.113.1/24' },
      { l2: provider, address: '192.0.2.1/24' },
    ]);
    const line = { wan: provider, gateway: '192.0.2.1' };
    const home = await Home.create(lab, 'home', { ...line, publicIp: '192.0.2.10' });
    const other =
      places === 'one home' ? home : await Home.create(lab, 'flat', { ...line, publicIp: '192.0.2.20' });
    homes = new Set([home, other]);
    const server = await lab.host('a', { l2: cloud, address: '203.0.113.10/24', gateway: '203.0.113.1' });
    const hosts = [server, await home.host('b', 50), await other.host('c', 51)] as const;
    site = await SwappingProjects.on(lab, hosts, ['--encryption', 'wireguard']);
  });

  afterAll(() => site[Symbol.asyncDispose]());

  test('after the power cut each project reaches itself and no other', async () => {
    for (const { agent } of [site.voter, ...site.learners]) await cutPower(agent);
    // The routers forget their mappings too.
    for (const home of homes) await home.changeAddress(home.publicIp);
    await site.swap();
    await Promise.all([...site.learners.map(({ agent }) => boot(agent)), site.connects(PROJECTS)]);
  });

  test('a further swap needs no voter either', async () => {
    await site.swap();
    await site.connects(PROJECTS);
  });
});
