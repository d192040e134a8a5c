/** Networks of both families, and of IPv6 alone: the same layout, the same promises. */
import { describe, expect, test } from 'vitest';
import { PROBE_ROUTING } from '../../../src/linux/probes/probe-routing.ts';
import { becomes, until } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import {
  addIpv6,
  areWell,
  type Cluster,
  configFile,
  containers,
  DUAL_STACK,
  directPaths,
  fourHosts,
  type Hosts,
  healthy,
  type Named,
  routeHas,
  startCluster,
  startVoters,
  UNENCRYPTED,
  unrouted,
  voters,
} from '../../support/lab/cluster.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import { connectTcp, listenTcp, ping, reaches, unreachedPairs } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

describe('dual stack, with two hosts on one L2 and one behind a router', () => {
  let hosts: Hosts;
  let cluster: Cluster;
  let box: Named<Container>;
  let externalHost: Host;
  const agent = (name: string): Agent => cluster.agent(name);
  const ipv6Subnet = (name: string): string => agent(name).subnets[1] ?? '';

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    await addIpv6(hosts);
    const config = configFile(hosts.a, DUAL_STACK);
    cluster = await startVoters([hosts.a, hosts.b, hosts.d], ['--config', config]);
    box = await containers(lab, cluster.agents);
    await directPaths(cluster.agents);
    // Each family has probes of its own, and `status` describes a peer by its IPv4 path.
    await routeHas(hosts.a, ipv6Subnet('b'), 'dev eth0');
    await routeHas(hosts.b, ipv6Subnet('a'), 'dev eth0');
    externalHost = await lab.host('outsider', { l2: hosts.near, address: '2001:db8:1::66/64' });
  });

  test("each host has an IPv4 and an IPv6 subnet, in flannel's subnet.env format", async () => {
    expect(Object.keys(agent('a').subnetEnv() ?? {})).toEqual([
      'FLANNEL_NETWORK',
      'FLANNEL_SUBNET',
      'FLANNEL_IPV6_NETWORK',
      'FLANNEL_IPV6_SUBNET',
      'FLANNEL_MTU',
      'FLANNEL_IPMASQ',
    ]);
    expect(new Set(cluster.agents.map(({ host }) => ipv6Subnet(host.name))).size).toBe(3);
    await healthy(cluster.agents);
    await agent('a').shows({
      lease: { subnet: agent('a').subnet, ipv6Subnet: ipv6Subnet('a') },
      node: { publicIp: '10.99.1.11', publicIpv6: '2001:db8:1::11' },
      peers: [{}, {}],
    });
    for (const name of ['b', 'd']) await agent('a').showsPeer(name, { ipv6Subnet: ipv6Subnet(name) });
  });

  test('routes are direct on the L2, and lead through a device of their own to the host behind the router', async () => {
    const routes = await hosts.a.ip('-6 route show proto 139');
    expect(routes).toMatch(new RegExp(`^${ipv6Subnet('b')} via 2001:db8:1::12 dev eth0 .*metric 6473`, 'm'));
    expect(routes).toMatch(new RegExp(`^${ipv6Subnet('d')} via fe80::\\S+ dev flannel-v6\\.1 `, 'm'));
    expect(routes).toMatch(/^unreachable fd05::\/48 /m);
    const device = await hosts.a.ip('-details link show dev flannel-v6.1');
    expect(device).toMatch(/mtu 1430 .*vxlan id 1 local6? 2001:db8:1::11 .*dstport 8472 /s);
  });

  test('all containers reach each other over IPv4 and IPv6, and an unassigned subnet is unreachable', async () => {
    expect(await unreachedPairs(cluster.agents.map(({ host }) => box(host.name)))).toEqual([]);
    expect((await hosts.a.tryRun(['ip', 'route', 'get', 'fd05:0:0:ffff::1'])).code).toBe(2);
  });

  test('an external host on the L2 cannot reach containers', async () => {
    await externalHost.ip(`-6 route add fd05::/48 via 2001:db8:1::11`);
    const server = await listenTcp(box('a'), 8081);
    expect(await connectTcp(externalHost, box('a').addresses[1] ?? '', 8081, 1_000)).toBeNull();
    expect(await connectTcp(box('b'), box('a').addresses[1] ?? '', 8081)).toBe(box('b').addresses[1]);
    await server.stop();
  });

  test('the tunnel device ignores router advertisements', async () => {
    const key = 'net/ipv6/conf/flannel-v6.1/accept_ra';
    await until('accept_ra is off', async () => (await hosts.a.sysctl(key)) === '0');
  });

  test('full-size packets pass, minus the overhead in the tunnel', async () => {
    const to = (name: string): string => box(name).addresses[1] ?? '';
    const sized = (mtu: number) => ({ size: mtu - 48, dontFragment: true });
    expect(await ping(box('a'), to('b'), sized(1500))).toMatchObject({ received: 1 });
    expect(await ping(box('a'), to('d'), sized(1430))).toMatchObject({ received: 1 });
    expect(await ping(box('a'), to('d'), sized(1431))).toMatchObject({ received: 0 });
  });

  test("after a link flap, tsflannel's state is restored, and missing host configuration is reported", async () => {
    await hosts.b.configure(['link set eth0 down', 'link set eth0 up']);
    await agent('b').reports('no-address', 'eth0 has no IPv6 address');
    expect(await hosts.b.ip('address show dev flannel-v6.1'), 'stays').toContain(
      ipv6Subnet('b').replace('/64', '/128'),
    );
    await hosts.b.configure([
      'address add 2001:db8:1::12/64 dev eth0',
      'route add default via 10.99.1.1',
      'route add default via 2001:db8:1::1',
    ]);
    for (const address of box('a').addresses) await reaches(box('b'), address);
    await healthy([agent('b')]);
  });

  test('routes follow a host to its new address', async () => {
    await hosts.b.configure([
      'address add 2001:db8:1::22/64 dev eth0',
      'address delete 2001:db8:1::12/64 dev eth0',
    ]);
    await routeHas(hosts.a, ipv6Subnet('b'), 'via 2001:db8:1::22 dev eth0');
    for (const address of box('a').addresses) await reaches(box('b'), address);
  });

  test('a deleted tunnel device is recreated with the same address', async () => {
    const mac = (text: string): string | undefined => /link\/ether (\S+)/.exec(text)?.[1];
    const before = await hosts.a.ip('link show dev flannel-v6.1');
    await hosts.a.ip('link delete flannel-v6.1');
    await reaches(box('a'), box('d').addresses[1] ?? '');
    expect(mac(await hosts.a.ip('link show dev flannel-v6.1'))).toBe(mac(before));
  });

  test("the direct path works while the base address is also the bridge's anycast address", async () => {
    // The bridge is now older than the tunnel device, as when an agent starts beside running containers.
    const baseOf = (name: string): string => ipv6Subnet(name).replace('/64', '');
    expect(await hosts.a.ip(`route get ${baseOf('a')}`)).toMatch(/^anycast /);
    const mark = `${PROBE_ROUTING.direct.mark}`;
    const probe = ['ping', '-n', '-c', '1', '-W', '1', '-m', mark, '-I', baseOf('b'), baseOf('a')];
    await until('a replies from the probed address', async () =>
      (await hosts.b.run(probe)).includes(`bytes from ${baseOf('a')}: `),
    );
    await routeHas(hosts.b, ipv6Subnet('a'), 'dev eth0');
  });

  test('doctor passes on every host', async () => {
    await areWell(cluster.agents);
  });

  test('leave removes all IPv4 and IPv6 state of the host', async () => {
    const gone = ipv6Subnet('b');
    await hosts.b.ip('link delete docker0');
    expect((await agent('b').cli(['leave', '--yes'])).code).toBe(0);
    expect(await hosts.b.ip('-6 route show table all proto 139')).toBe('');
    expect(await hosts.b.ip('-6 rule show')).not.toContain('fwmark');
    expect(await hosts.b.ip('-brief link show')).not.toContain('flannel');
    await unrouted(hosts.a, gone);
  });
});

if (process.env['TSFLANNEL_TEST_LONG'] === '1')
  describe('IPv6-only hosts', () => {
    let cluster: Cluster;
    let box: Named<Container>;

    useLab(async (lab) => {
      const near = await lab.l2('near');
      const far = await lab.l2('far');
      await lab.router('router', [
        { l2: near, address: '2001:db8:1::1/64' },
        { l2: far, address: '2001:db8:2::1/64' },
      ]);
      const nearHost = (name: string, n: number): Promise<Host> =>
        lab.host(name, { l2: near, address: `2001:db8:1::1${n}/64`, gateway: '2001:db8:1::1' });
      const hosts = await Promise.all([
        nearHost('a', 1),
        nearHost('b', 2),
        lab.host('d', { l2: far, address: '2001:db8:2::14/64', gateway: '2001:db8:2::1' }),
      ]);
      const [first] = hosts;
      const config = configFile(first, { EnableIPv4: false, EnableIPv6: true, IPv6Network: 'fd05::/48' });
      const peers = hosts.map(({ address }) => `[${address}]`).join(',');
      cluster = await startCluster(hosts, ['--config', config, '--peers', peers, ...UNENCRYPTED]);
      box = await containers(lab, cluster.agents);
      await directPaths(cluster.agents);
    });

    test('become a cluster of voters over IPv6', async () => {
      await voters(cluster.agents, 3);
      expect(cluster.joinCommand).toMatch(/ 2001:db8:1::11$/);
      await becomes(
        'the members on b',
        () => cluster.agent('b').members(),
        Array(3).fill({ publicIp: null }),
      );
    });

    test('give their containers subnets and reach all of them, directly and through the tunnel', async () => {
      expect(Object.keys(cluster.agent('a').subnetEnv() ?? {})).toEqual([
        'FLANNEL_IPV6_NETWORK',
        'FLANNEL_IPV6_SUBNET',
        'FLANNEL_MTU',
        'FLANNEL_IPMASQ',
      ]);
      expect(await unreachedPairs(cluster.agents.map(({ host }) => box(host.name)))).toEqual([]);
    });

    test('keep lease and routes when an agent starts again', async () => {
      const agent = cluster.agent('b');
      const before = [agent.subnet, await agent.host.ip('-6 route show proto 139')];
      await agent.stop();
      expect(await ping(box('a'), box('b').address), 'without the agent').toMatchObject({ received: 1 });
      await agent.agent();
      expect([agent.subnet, await agent.host.ip('-6 route show proto 139')]).toEqual(before);
      expect(await ping(box('d'), box('b').address)).toMatchObject({ received: 1 });
    });

    test('recover once a link that was down has its address again', async () => {
      const { host } = cluster.agent('b');
      await host.configure(['link set eth0 down', 'link set eth0 up']);
      await cluster.agent('b').reports('no-interface');
      await host.configure(['address add 2001:db8:1::12/64 dev eth0', 'route add default via 2001:db8:1::1']);
      for (const name of ['a', 'd']) await reaches(box('b'), box(name).address);
      await until(
        'the cluster is heard again',
        async () => (await cluster.agent('b').status()).raft.leader !== null,
      );
    });

    test('correct the neighbour entry of another host for an address that one of them takes over', async () => {
      const [a, b] = [cluster.agent('a').host, cluster.agent('b').host];
      const [address, formerMac] = ['2001:db8:1::22', '02:00:00:00:00:01'];
      await reaches(box('b'), box('a').address);
      // The entry outlasts the test unless b corrects it.
      await a.ip('ntable change name ndisc_cache dev eth0 base_reachable 3600000');
      await a.ip(`neighbour replace ${address} lladdr ${formerMac} nud reachable dev eth0`);
      // b sends no solicitation that would correct it, as when a probe has just resolved a's address.
      const mac = /link\/ether (\S+)/.exec(await a.ip('link show eth0'))?.[1];
      await b.configure([
        `neighbour replace ${a.address} lladdr ${mac} nud permanent dev eth0`,
        `address delete ${b.address}/64 dev eth0`,
        `address add ${address}/64 dev eth0 nodad`,
      ]);
      await routeHas(a, cluster.agent('b').subnet, `via ${address}`);
      await reaches(box('a'), box('b').address);
    });

    test('are told which subnet is freed by `leave` and by `member remove`', async () => {
      const [first, second, third] = cluster.agents as [Agent, Agent, Agent];
      const [left, removed] = [third.subnet, second.subnet];
      await healthy(cluster.agents);
      expect(await third.json(['leave', '--yes'])).toMatchObject({ subnet: left });
      expect(await first.json(['member', 'remove', second.host.name, '--yes'])).toMatchObject({
        subnet: removed,
        released: true,
      });
    });
  });
