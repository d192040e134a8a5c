/**
 * A filter between two hosts that admits ICMP and the hosts' own addresses, but not the containers' range, as a cloud's
 * security group often does. Containers must connect all the same, and no working direct path may be given up.
 */
import { describe, expect, test } from 'vitest';
import { entryOf } from '../../../src/api/problems/catalogue.ts';
import { readOnce, until } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import {
  addIpv6,
  configFile,
  containers,
  DUAL_STACK,
  directPaths,
  fourHosts,
  type Hosts,
  healthy,
  type Named,
  ownRoute,
  routeHas,
  startCluster,
} from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { dropOnSwitch, TUNNEL_FRAMES } from '../../support/lab/packet-drops.ts';
import { orderedPairs } from '../../support/lab/probes.ts';
import { listen, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const CODE = 'path-passes-only-pings';
const IPV4_GROUP = 'ip saddr 10.5.0.0/16 ip protocol != icmp';
const IPV6_GROUP = 'ip6 saddr fd05::/48 meta l4proto != ipv6-icmp';
const BASICS = 'iif lo accept; ct state established,related accept; meta l4proto { icmp, ipv6-icmp } accept';
const CLOSED_INPUT = `chain in { type filter hook input priority 0; policy drop; ${BASICS}; iifname eth0 th dport { 6473, 8472 } accept; }`;
const CLOSED_OUTPUT = `chain out { type filter hook output priority 0; policy drop; ${BASICS.replace('iif', 'oif')}; th dport { 6473, 8472 } accept; }`;
/** More pings than a host sends between two rounds of UDP probes, plus those of the rounds that rule a path out. */
const PINGS_OF_A_VERDICT = 30;
/** A return to the direct path may have to wait for a minute after the last one, or after a restart. */
const RETURN_MS = 120_000;

let hosts: Hosts;
let a: Agent;
let b: Agent;
let box: Named<Container>;

/** Starts two hosts with a container each. The switch drops `frames` from before the join. */
function usePair(frames: readonly string[] = []): void {
  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    await addIpv6(hosts);
    await filter(frames);
    const cluster = await startCluster([hosts.a, hosts.b], ['--config', configFile(hosts.a, DUAL_STACK)]);
    [a, b] = [cluster.agent('a'), cluster.agent('b')];
    box = await containers(lab, cluster.agents);
    await Promise.all([listen(box('a')), listen(box('b'))]);
  });
}

async function filter(frames: readonly string[]): Promise<void> {
  await hosts.near.run(['nft', 'flush ruleset']);
  if (frames.length > 0) await dropOnSwitch(hosts.near, frames);
}

async function setFirewall(host: Namespace, chain: string): Promise<void> {
  await host.run(['nft', `add table inet admin; delete table inet admin; table inet admin { ${chain}; }`]);
}

async function expectTrafficBy(ipv4: string, ipv6: string): Promise<void> {
  for (const [from, to] of orderedPairs([a, b]))
    for (const subnet of to.subnets)
      await routeHas(from.host, subnet, `dev ${subnet.includes(':') ? ipv6 : ipv4}`);
  for (const address of box('b').addresses)
    expect(box('a').addresses).toContain(await seenAs(box('a'), address));
}

/** Waits until `agent` has pinged the direct path often enough for a verdict. Fails if a route changes meanwhile. */
async function expectRouteToStay(agent: Agent, peer: Agent): Promise<void> {
  const { subnet } = peer;
  const before = await ownRoute(agent.host, subnet);
  const rule = `ip daddr ${subnet} icmp type echo-request counter`;
  await agent.host.run([
    'nft',
    `add table ip pings; delete table ip pings; table ip pings { chain out { type filter hook postrouting priority 0; ${rule}; }; }`,
  ]);
  const routes = new Set<string>();
  await until(
    'enough pings',
    async () => {
      routes.add(await ownRoute(agent.host, subnet));
      const [, packets] = /packets (\d+)/.exec(await agent.host.run(['nft', 'list table ip pings'])) ?? [];
      return Number(packets) >= PINGS_OF_A_VERDICT;
    },
    RETURN_MS,
  );
  expect([...routes]).toEqual([before]);
}

describe('a filter that was there before the join', () => {
  usePair([IPV4_GROUP, IPV6_GROUP]);

  test('is bypassed through the tunnel, also behind closed input chains', async () => {
    await Promise.all([setFirewall(hosts.a, CLOSED_INPUT), setFirewall(hosts.b, CLOSED_INPUT)]);
    await expectTrafficBy('flannel.1', 'flannel-v6.1');
    await healthy([a, b]);
  });

  test('is named by status and paths with both remedies, and fails no check of doctor', async () => {
    const { fix } = await a.reports(CODE, /direct path to b passes pings/);
    expect(fix).toMatch(/from 10\.5\.0\.0\/16.*fd05::\/48.*Backend\.Fallback=none/);
    await a.prints(['paths'], /direct\s+dead.*passes pings.*admit.*range.*fallback/s);
    const findings = (await readOnce(a.doctor())).results.flatMap((result) => result.findings);
    expect(findings.map(({ code }) => code)).toContain(CODE);
    expect(findings.filter(({ code }) => !entryOf(code)?.isAdvisory)).toEqual([]);
  });

  test("stays bypassed after a restart while the peer's agent is stopped", async () => {
    await b.stop();
    await a.restart();
    await a.showsPeer('b', { path: 'vxlan', reason: expect.stringContaining('passes pings') });
    await expectRouteToStay(a, b);
    await b.agent();
    await b.reports(CODE);
    await expectTrafficBy('flannel.1', 'flannel-v6.1');
  });

  test('gets the traffic back while the tunnel is dead', async () => {
    await filter([IPV4_GROUP, IPV6_GROUP, ...TUNNEL_FRAMES]);
    await routeHas(hosts.a, b.subnet, 'dev eth0');
    await a.reports(CODE, /no path passes/);
    await filter([IPV4_GROUP, IPV6_GROUP]);
    await expectTrafficBy('flannel.1', 'flannel-v6.1');
  });

  test('applies to containers once the fallback is turned off as advised', async () => {
    await a.json(['config', 'set', 'Backend.Fallback=none', '--yes']);
    await routeHas(hosts.a, b.subnet, 'dev eth0');
    await a.reports(CODE, /no path passes/);
    await filter([]);
    await a.reportsNo(CODE);
  });
});

describe('a filter that appears later', () => {
  usePair();

  test('moves only the address family that it covers, until it is gone', async () => {
    await directPaths([a, b]);
    await filter([IPV6_GROUP]);
    await expectTrafficBy('eth0', 'flannel-v6.1');
    await a.prints(['paths'], /passes pings.*IPv6\s+only/s);
    await filter([]);
    await expectTrafficBy('eth0', 'eth0');
    await a.reportsNo(CODE);
  });

  test('moves both directions if it covers one', async () => {
    await filter([`ip saddr ${a.subnet} ip protocol != icmp`]);
    await expectTrafficBy('flannel.1', 'eth0');
  });
});

describe('a filter beside a closed tunnel port', () => {
  usePair([IPV4_GROUP, ...TUNNEL_FRAMES]);

  test('gets an advisory warning on both hosts', async () => {
    for (const agent of [a, b]) await agent.reports(CODE, /no path passes/);
    await healthy([a, b]);
  });

  test("gets none while the peer's agent cannot send its probes, or is stopped", async () => {
    await setFirewall(hosts.b, CLOSED_OUTPUT);
    await b.reportsNo(CODE);
    await a.reportsNo(CODE, RETURN_MS);
    await setFirewall(hosts.b, CLOSED_INPUT);
    await b.reports(CODE, {}, RETURN_MS);
    await a.stop();
    await b.reportsNo(CODE, RETURN_MS);
  });
});

describe('a working direct path is kept', () => {
  usePair();

  async function expectDirect(...agents: readonly (readonly [Agent, Agent])[]): Promise<void> {
    await Promise.all(agents.map(([agent, peer]) => expectRouteToStay(agent, peer)));
    await expectTrafficBy('eth0', 'eth0');
    for (const [agent] of agents) await agent.reportsNo(CODE, 0);
  }

  test('behind closed input chains, with 5 % of packet loss', async () => {
    await directPaths([a, b]);
    await Promise.all([setFirewall(hosts.a, CLOSED_INPUT), setFirewall(hosts.b, CLOSED_INPUT)]);
    await filter(['ip saddr 10.5.0.0/16 numgen random mod 20 == 0']);
    await expectDirect([a, b], [b, a]);
    await filter([]);
  });

  test("on both ends of an output chain that admits only ICMP and the agents' ports", async () => {
    await setFirewall(hosts.b, CLOSED_OUTPUT);
    await expectDirect([a, b], [b, a]);
  });

  test("while the peer's agent is stopped", async () => {
    await b.stop();
    await expectDirect([a, b]);
  });
});
