/** Hosts get other addresses, one while its agent runs or all at once: subnets stay, and the routes follow. */
import { expect, test } from 'vitest';
import type { Agent } from '../lab/agent.ts';
import { containers, fourHosts, type Hosts, leaderOf, type Named, startVoters } from '../lab/cluster.ts';
import { eventually } from '../lab/eventually.ts';
import type { Container, Host, Lab } from '../lab/lab.ts';
import { ping } from '../lab/probes.ts';
import { useLab } from '../lab/use-lab.ts';

let hosts: Hosts;
let agent: Named<Agent>;
let box: Named<Container>;

useLab(async (lab: Lab) => {
  hosts = await fourHosts(lab);
  const cluster = await startVoters([hosts.a, hosts.b, hosts.c]);
  agent = cluster.agent;
  box = await containers(lab, cluster.agents);
});

/** The old one goes first, and with it every session that speaks from it. */
async function move(host: Host, from: string, to: string): Promise<void> {
  await host.configure([
    `address delete ${from}/24 dev eth0`,
    `address add ${to}/24 dev eth0`,
    'route replace default via 10.99.1.1',
  ]);
}

async function routesMove(subnet: string, to: string, others: readonly Host[]): Promise<void> {
  for (const other of others)
    await eventually(`${other.name} has the new way`, async () => {
      const routes = await other.ip(`route show ${subnet} proto 139`);
      return routes.includes(`via ${to} `) ? true : undefined;
    });
}

test('a host on one L2 moves from one address to another', async () => {
  const { subnet } = agent('c');
  expect(await ping(box('a'), box('c').address)).toMatchObject({ received: 1 });
  await move(hosts.c, '10.99.1.13', '10.99.1.23');
  await routesMove(subnet, '10.99.1.23', [hosts.a, hosts.b]);
  await eventually('containers talk', async () =>
    (await ping(box('a'), box('c').address)).received === 1 ? true : undefined,
  );
  expect(await ping(box('c'), box('b').address)).toMatchObject({ received: 1, ttl: 62 });
  expect(agent('c').subnet).toBe(subnet);
  expect((await agent('c').status()).node.publicIp).toBe('10.99.1.23');
  expect((await agent('c').status()).lease?.subnet).toBe(subnet);
});

test('so does the one that leads', async () => {
  const leader = await leaderOf(['a', 'b', 'c'].map(agent));
  const { host, subnet } = leader;
  const { publicIp } = (await leader.status()).node;
  const others = [hosts.a, hosts.b, hosts.c].filter((other) => other !== host);
  await move(host, publicIp ?? '', '10.99.1.31');
  await routesMove(subnet, '10.99.1.31', others);
  for (const { name } of others)
    await eventually(`containers of ${name} talk`, async () =>
      (await ping(box(name), box(host.name).address)).received === 1 ? true : undefined,
    );
});

test('all hosts get other addresses at once: one that is told is enough to find the others again', async () => {
  const agents = ['a', 'b', 'c'].map(agent);
  const subnets = agents.map(({ subnet }) => subnet);
  for (const one of agents) await one.stop();
  for (const [i, name] of (['a', 'b', 'c'] as const).entries())
    await hosts[name].configure([
      'address flush dev eth0 scope global',
      `address add 10.99.1.4${i}/24 dev eth0`,
      'route replace default via 10.99.1.1',
    ]);
  // a is told nothing: the others come to it.
  await agent('a').agent();
  await Promise.all(['b', 'c'].map((name) => agent(name).agent(['--contact', '10.99.1.40'])));
  for (const one of agents)
    expect((await one.cli(['status', '--wait', 'quorum', '--timeout', '60s'])).code).toBe(0);
  for (const from of ['a', 'b', 'c'])
    for (const to of ['a', 'b', 'c'])
      if (from !== to)
        await eventually(`${from} reaches ${to}`, async () =>
          (await ping(box(from), box(to).address)).received === 1 ? true : undefined,
        );
  expect(agents.map(({ subnet }) => subnet)).toEqual(subnets);
  const addresses = (await agent('b').members()).map(({ publicIp }) => publicIp).sort();
  expect(addresses).toEqual(['10.99.1.40', '10.99.1.41', '10.99.1.42']);
});

test('a host that takes the address of a dead member says so, and moves when that member is removed', async () => {
  await agent('b').kill();
  await hosts.b.ip('address flush dev eth0');
  await move(hosts.c, '10.99.1.42', '10.99.1.41');
  await hosts.a.ip('neighbour flush dev eth0');
  const problem = async () =>
    (await agent('c').status()).problems.find(({ code }) => code === 'address-taken');
  expect((await eventually('c names the cause', problem)).fix).toContain('member remove');
  await agent('a').json(['member', 'remove', 'b', '--yes']);
  await routesMove(agent('c').subnet, '10.99.1.41', [hosts.a]);
  await eventually('the problem is gone', async () => (await problem()) === undefined || undefined);
});
