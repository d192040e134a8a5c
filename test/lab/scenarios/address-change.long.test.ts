/** Hosts get other addresses, one while its agent runs, all at once, or each other's: subnets stay, and the routes follow. */
import { expect, test } from 'vitest';
import { becomes, passes, readOnce } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import {
  containers,
  fourHosts,
  type Hosts,
  leaderOf,
  type Named,
  routeHas,
  startVoters,
  unrouted,
} from '../../support/lab/cluster.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import { orderedPairs, ping, reaches } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

let hosts: Hosts;
let agent: Named<Agent>;
let box: Named<Container>;

useLab(async (lab) => {
  hosts = await fourHosts(lab);
  const cluster = await startVoters([hosts.a, hosts.b, hosts.c]);
  agent = cluster.agent;
  box = await containers(lab, cluster.agents);
});

/** Deletes the old address before it adds the new one, which ends every session that uses the old one. */
async function move(host: Host, from: string, to: string): Promise<void> {
  await host.configure([
    `address delete ${from}/24 dev eth0`,
    `address add ${to}/24 dev eth0`,
    'route replace default via 10.99.1.1',
  ]);
}

async function routesMove(subnet: string, to: string, others: readonly Host[]): Promise<void> {
  for (const other of others) await routeHas(other, subnet, `via ${to}`);
}

test('the cluster follows a host that changes its address on the same L2', async () => {
  const { subnet } = agent('c');
  await reaches(box('a'), box('c').address);
  await move(hosts.c, '10.99.1.13', '10.99.1.23');
  await routesMove(subnet, '10.99.1.23', [hosts.a, hosts.b]);
  await reaches(box('a'), box('c').address);
  await becomes('a ping from c to b', () => ping(box('c'), box('b').address), { received: 1, ttl: 62 });
  expect(agent('c').subnet).toBe(subnet);
  await agent('c').shows({ node: { publicIp: '10.99.1.23' }, lease: { subnet } });
});

test('the cluster follows a leader that changes its address', async () => {
  const leader = await leaderOf(['a', 'b', 'c'].map(agent));
  const { host, subnet } = leader;
  const { publicIp } = (await readOnce(leader.status())).node;
  const others = [hosts.a, hosts.b, hosts.c].filter((other) => other !== host);
  await move(host, publicIp ?? '', '10.99.1.31');
  await routesMove(subnet, '10.99.1.31', others);
  for (const { name } of others) await reaches(box(name), box(host.name).address);
});

test('after all hosts change address at once, giving one host a new contact reunites the cluster', async () => {
  const agents = ['a', 'b', 'c'].map(agent);
  const subnets = agents.map(({ subnet }) => subnet);
  await Promise.all(agents.map((one) => one.stop()));
  for (const [i, name] of (['a', 'b', 'c'] as const).entries())
    await hosts[name].configure([
      'address flush dev eth0 scope global',
      `address add 10.99.1.4${i}/24 dev eth0`,
      'route replace default via 10.99.1.1',
    ]);
  // Host a needs no --contact, because the others dial it.
  await agent('a').agent();
  await Promise.all([agent('b').agent(['--contact', '10.99.1.40']), agent('c').agent()]);
  expect(await agent('c').json(['agent', '--contact', '10.99.1.40'])).toEqual({ name: 'a' });
  for (const one of agents) await one.ask('wait', { target: 'quorum' });
  for (const [from, to] of orderedPairs(['a', 'b', 'c'])) await reaches(box(from), box(to).address);
  expect(agents.map(({ subnet }) => subnet)).toEqual(subnets);
  const addresses = async () => (await agent('b').members()).map(({ publicIp }) => publicIp).sort();
  await becomes('the addresses of the members', addresses, ['10.99.1.40', '10.99.1.41', '10.99.1.42']);
});

test("when a host takes a powered-off member's address, that member's packets are not sent to it", async () => {
  await agent('b').kill();
  await hosts.b.ip('address flush dev eth0');
  await move(hosts.c, '10.99.1.42', '10.99.1.41');
  await routesMove(agent('c').subnet, '10.99.1.41', [hosts.a]);
  await reaches(box('a'), box('c').address);
  await unrouted(hosts.a, agent('b').subnet);
  await agent('a').reports('peer-down', 'last address now belongs to another host');
  const member = async () => (await agent('a').members()).find(({ name }) => name === 'b');
  await becomes('the member b', member, { publicIp: null });
  await agent('a').showsPeer('b', { publicIp: null });
  await passes('the firewall follows the routes', async () =>
    expect(await hosts.a.run(['nft', 'list', 'set', 'ip', 'tsflannel', 'tsf-members'])).toContain(
      '{ 10.99.1.40, 10.99.1.41 }',
    ),
  );
  expect(await hosts.a.run(['nft', 'list', 'ruleset'])).not.toContain('127.128.');
  const snapshot = `${agent('a').dataDir}.snapshot`;
  await agent('a').json(['snapshot', 'save', snapshot]);
  for (const args of [['why', box('b').address], ['doctor'], ['snapshot', 'inspect', snapshot]]) {
    const { stdout } = await agent('a').cli([...args, '--json']);
    expect(JSON.parse(stdout), args[0]).not.toHaveProperty('error');
    expect(stdout, args[0]).not.toContain('127.128.');
  }
});

test('a member whose address was taken returns with a new address and keeps its subnet', async () => {
  const { subnet } = agent('b');
  await hosts.b.configure(['address add 10.99.1.42/24 dev eth0', 'route replace default via 10.99.1.1']);
  await agent('b').agent();
  await routesMove(subnet, '10.99.1.42', [hosts.a, hosts.c]);
  for (const name of ['a', 'c']) await reaches(box(name), box('b').address);
});

test('the quorum recovers when two voters swap addresses while the third is down', async () => {
  await agent('a').kill();
  await Promise.all([move(hosts.b, '10.99.1.42', '10.99.1.41'), move(hosts.c, '10.99.1.41', '10.99.1.42')]);
  await agent('b').createToken();
  await reaches(box('b'), box('c').address);
  await agent('a').agent();
  for (const name of ['b', 'c']) await reaches(box('a'), box(name).address);
});
