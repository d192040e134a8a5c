/**
 * All subnets are taken: a joining host is refused, and the cluster continues. Then a host returns whose subnet was given
 * away while it was absent, which happens only in a full network or by an operator's command.
 */
import { existsSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { readOnce, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  type Cluster,
  fourHosts,
  type Hosts,
  routed,
  routeHas,
  startCluster,
} from '../../support/lab/cluster.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { KernelWatch } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

describe('a network of four subnets, the first of which is never assigned', () => {
  let hosts: Hosts;
  let cluster: Cluster;
  let late: Agent;
  let lab: Lab;

  useLab(async (made) => {
    lab = made;
    hosts = await fourHosts(lab);
    cluster = await startCluster(
      [hosts.a, hosts.b, hosts.c],
      ['--network', '10.77.0.0/26', '--subnet-len', '28', '--peers', hosts.a.address],
    );
    late = new Agent(hosts.d);
  });

  test('three hosts get the three available subnets', () => {
    expect(cluster.agents.map(({ subnet }) => subnet).sort()).toEqual([
      '10.77.0.16/28',
      '10.77.0.32/28',
      '10.77.0.48/28',
    ]);
  });

  test('a fourth host is rejected with subnet counts and advice, and leaves no state behind', async () => {
    const error = await late.refused(['join', cluster.token, hosts.a.address]);
    expect(error.exitCode).toBe(1);
    expect(error.text).toMatch(/3/);
    expect(error.fix).not.toBe('');
    expect(existsSync(late.subnetFile)).toBe(false);
    expect(await hosts.d.ip('route show proto 139')).toBe('');
    expect(await readOnce(cluster.agent('a').memberNames())).not.toContain('d');
  });

  test('the cluster keeps working, and a released subnet goes to the next host', async () => {
    const leaver = cluster.agent('c');
    const { subnet } = leaver;
    await leaver.json(['leave', '--yes']);
    await late.join(cluster.token, [hosts.a.address]);
    expect(late.subnet).toBe(subnet);
    await routed([cluster.agent('a'), cluster.agent('b'), late]);
  });

  test('a host whose subnet was reassigned leaves its kernel unchanged, announces nothing and gives advice', async () => {
    const [a, displaced] = [cluster.agent('a'), cluster.agent('b')];
    const { subnet } = displaced;
    await displaced.container(lab);
    await displaced.kill();
    await a.json(['lease', 'release', subnet, '--yes']);
    const heir = new Agent(hosts.c);
    await heir.join(cluster.token, [hosts.a.address]);
    expect(heir.subnet).toBe(subnet);
    const watch = await KernelWatch.start(hosts.b);
    await displaced.agent();
    const text = `docker0 on this host uses ${subnet}, which was reassigned to c while this host was offline.`;
    await displaced.shows({ problems: [{ code: 'displaced', text, fix: /ip link delete docker0/ }] });
    expect(await watch.stop()).toEqual([]);
    await routeHas(hosts.a, subnet, `via ${hosts.c.address}`);
    const leases = await readOnce(a.leases());
    expect(leases.map(({ nodeName }) => nodeName).sort()).toEqual(['a', 'c', 'd']);
  });

  test('a displaced host takes the next free subnet once its bridge is removed', async () => {
    const displaced = cluster.agent('b');
    const { subnet } = late;
    await hosts.b.ip('link delete docker0');
    await displaced.reports('no-free-subnet');
    expect((await late.cli(['leave', '--yes'])).code).toBe(0);
    await until('another subnet', async () => displaced.subnet === subnet);
    await routed([cluster.agent('a'), displaced]);
  });
});
