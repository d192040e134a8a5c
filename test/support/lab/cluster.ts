/**
 * The layout that most tests want, the one of the demo: hosts a, b, c on one LAN, d behind a router, and a cluster of
 * agents on them, made by one `init` and `join`s as a user would.
 *
 *     a .11   b .12   c .13        d .14
 *      └───────┴───┬───┘             │
 *     10.99.1.0/24 └──.1  router .1──┘ 10.99.2.0/24
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { RunOptions } from '../command.ts';
import { eventually, passes, until } from '../eventually.ts';
import { Agent, type InitResult } from './agent.ts';
import type { Container, Host, L2, Lab } from './lab.ts';
import type { Namespace } from './namespace.ts';

export interface Hosts {
  readonly near: L2;
  readonly far: L2;
  readonly router: Namespace;
  readonly a: Host;
  readonly b: Host;
  readonly c: Host;
  readonly d: Host;
}

export async function fourHosts(lab: Lab): Promise<Hosts> {
  const [near, far] = await Promise.all([lab.l2('near'), lab.l2('far')]);
  const router = await lab.router('router', [
    { l2: near, address: '10.99.1.1/24' },
    { l2: far, address: '10.99.2.1/24' },
  ]);
  const host = (name: string, l2: L2, address: string, gateway: string): Promise<Host> =>
    lab.host(name, { l2, address, gateway });
  const [a, b, c, d] = await Promise.all([
    host('a', near, '10.99.1.11/24', '10.99.1.1'),
    host('b', near, '10.99.1.12/24', '10.99.1.1'),
    host('c', near, '10.99.1.13/24', '10.99.1.1'),
    host('d', far, '10.99.2.14/24', '10.99.2.1'),
  ]);
  return { near, far, router, a, b, c, d };
}

/** Adds IPv6 to the layout: 2001:db8:1::11 to ::13 and 2001:db8:2::14; the router has ::1 in each subnet. */
export async function addIpv6({ router, a, b, c, d }: Hosts): Promise<void> {
  await router.configure(['address add 2001:db8:1::1/64 dev eth0', 'address add 2001:db8:2::1/64 dev eth1']);
  for (const [host, l2, number] of [
    [a, 1, 11],
    [b, 1, 12],
    [c, 1, 13],
    [d, 2, 14],
  ] as const)
    await host.configure([
      `address add 2001:db8:${l2}::${number}/64 dev eth0`,
      `route add default via 2001:db8:${l2}::1`,
    ]);
}

/** Writes a network configuration into the host's directory, and returns the file's path. */
export function configFile(host: Host, config: object): string {
  const path = join(host.directory, 'network.json');
  writeFileSync(path, JSON.stringify(config));
  return path;
}

/** A network of both address families. It trusts the router, across which the addresses of `addIpv6` count as public. */
export const DUAL_STACK: object = {
  Network: '10.5.0.0/16',
  EnableIPv6: true,
  IPv6Network: 'fd05::/48',
  AllowUnencrypted: true,
};

/** The options of `init` for a cluster on public addresses that uses VXLAN, and so needs no kernel with WireGuard. */
export const UNENCRYPTED: readonly string[] = ['--encryption', 'none'];

/** Finds something by the name of its host, as in `agent('a')`. */
export type Named<T> = (name: string) => T;

export interface Cluster extends InitResult {
  readonly agents: readonly Agent[];
  /** Finds an agent by the name of its host. */
  readonly agent: Named<Agent>;
}

/** `init` on the first host, then the others join one after the other; resolves when every host routes to every other. */
export async function startCluster(
  hosts: readonly Host[],
  initArgs: readonly string[] = [],
  options: RunOptions = {},
  Kind: typeof Agent = Agent,
  joinArgs: readonly string[] = [],
): Promise<Cluster> {
  const agents = hosts.map((host) => new Kind(host));
  const [first, ...others] = agents;
  if (first === undefined) throw new Error('a cluster has at least one host');
  const result = await first.init(initArgs, options);
  for (const agent of others) await agent.join(result.token, [first.host.address], joinArgs, options);
  await routed(agents);
  return { ...result, agents, agent: byName(agents.map((agent) => [agent.host.name, agent])) };
}

/** A cluster whose hosts are all named by `--peers`; resolves when as many of them vote as can. */
export async function startVoters(
  hosts: readonly Host[],
  initArgs: readonly string[] = [],
  options: RunOptions = {},
): Promise<Cluster> {
  const peers = hosts.map(({ address }) => address).join(',');
  const cluster = await startCluster(hosts, ['--peers', peers, ...initArgs], options);
  await voters(cluster.agents, hosts.length - ((hosts.length + 1) % 2));
  return cluster;
}

/** Joins one more host; resolves when it and the cluster's agents route to each other. */
export async function joinCluster(cluster: Cluster, host: Host): Promise<Agent> {
  const agent = new Agent(host);
  await agent.join(
    cluster.token,
    cluster.agents.slice(0, 1).map((first) => first.host.address),
  );
  await routed([...cluster.agents, agent]);
  return agent;
}

/** Waits until every agent knows of `count` voters and of a leader. */
export async function voters(agents: readonly Agent[], count: number): Promise<void> {
  for (const agent of agents)
    await until(`${count} voters on ${agent.host.name}`, async () => {
      const { raft } = await agent.status();
      return raft.voters === count && raft.leader !== null;
    });
}

/** Waits until every agent's `status` is healthy: a host that has just come back is not connected to all others at once. */
export async function healthy(agents: readonly Agent[]): Promise<void> {
  for (const agent of agents)
    await passes(`${agent.host.name} is healthy`, async () => {
      const { health, problems } = await agent.status();
      if (health !== 'healthy') throw new Error([health, ...problems.map(({ text }) => text)].join(' '));
    });
}

/** Waits until one of the agents says that it is the leader. Agents that do not run are passed over. */
export async function leaderOf(agents: readonly Agent[]): Promise<Agent> {
  return eventually('a leader', async () => {
    const answers = await Promise.allSettled(agents.map((agent) => agent.status()));
    return agents[answers.findIndex((one) => one.status === 'fulfilled' && one.value.raft.role === 'leader')];
  });
}

/** Waits until every host has a route to every other host's lease, and its firewall, which comes later, lists that lease. */
export async function routed(agents: readonly Agent[]): Promise<void> {
  for (const agent of agents) {
    const wanted = agents.filter((other) => other !== agent).flatMap(({ subnets }) => subnets);
    for (const family of ['-4', '-6']) {
      const subnets = wanted.filter((subnet) => subnet.includes(':') === (family === '-6'));
      if (subnets.length === 0) continue;
      await until(`routes to ${subnets.join(', ')} on ${agent.host.name}`, async () => {
        const lines = (await agent.host.ip(`${family} route show proto 139`)).split('\n');
        return subnets.every((subnet) => lines.some((line) => line.startsWith(`${subnet} `)));
      });
      await until(`rules for ${subnets.join(', ')} on ${agent.host.name}`, async () => {
        // With the agent's own nft, because an older one crashes on the sets of a newer one.
        const list = `list table ${family === '-6' ? 'ip6' : 'ip'} tsflannel`;
        const table = await agent.host.run(['nft', list], { env: agent.env });
        const words = new Set(table.split(/[\s,/]+/));
        return subnets.every((subnet) => words.has(subnet.replace(/\/.*/, '')));
      });
    }
  }
}

/** Waits until every path that can be direct is: a new peer is reached through the tunnel until probes have answered. */
export async function directPaths(agents: readonly Agent[]): Promise<void> {
  for (const agent of agents)
    await passes(`direct paths on ${agent.host.name}`, () => agent.ask('wait', { target: 'direct' }), 90_000);
}

/** The line of `ip route` for the agent's route to a subnet; empty if the host has none. */
export function ownRoute(host: Host, subnet: string): Promise<string> {
  return host.ip(`${subnet.includes(':') ? '-6' : '-4'} route show ${subnet} proto 139`);
}

/** Waits until the agent's route to a subnet has these words, such as `dev eth0`. */
export function routeHas(host: Host, subnet: string, words: string): Promise<void> {
  return until(`the route of ${host.name} to ${subnet} has "${words}"`, async () =>
    (await ownRoute(host, subnet)).includes(` ${words} `),
  );
}

/** Waits until the agent has removed its route to a subnet. */
export function unrouted(host: Host, subnet: string): Promise<void> {
  return until(`${host.name} has no route to ${subnet}`, async () => (await ownRoute(host, subnet)) === '');
}

/** Creates one plain container on each host. */
export async function containers(lab: Lab, agents: readonly Agent[]): Promise<Named<Container>> {
  const made = await Promise.all(agents.map((agent) => agent.container(lab)));
  return byName(made.map((container) => [container.host.name, container]));
}

export function byName<T>(entries: readonly (readonly [string, T])[]): Named<T> {
  const map = new Map(entries);
  return (name) => {
    const found = map.get(name);
    if (found === undefined) throw new Error(`there is no ${name}, only ${[...map.keys()].join(', ')}`);
    return found;
  };
}

/** Waits until `doctor` finds nothing wrong on any host; the paths of a new cluster need a moment to be proven. */
export async function areWell(agents: readonly Agent[]): Promise<void> {
  for (const agent of agents)
    await passes(
      `the doctor is content with ${agent.host.name}`,
      async () => {
        const { exit, results } = await agent.doctor();
        if (exit !== 0)
          throw new Error(results.flatMap(({ findings }) => findings.map(({ text }) => text)).join(' '));
      },
      90_000,
    );
}
