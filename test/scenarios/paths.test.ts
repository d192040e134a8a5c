/** Routes and hops in a network of IPv4, and what an external host gets. cni.test.ts has the same hosts send TCP and full packets. */
import { describe, expect, test } from 'vitest';
import type { Agent } from '../lab/agent.ts';
import { containers, directPaths, fourHosts, type Hosts, type Named, startCluster } from '../lab/cluster.ts';
import type { Container, Host } from '../lab/lab.ts';
import { connectTcp, listenTcp, ping, traceroute } from '../lab/probes.ts';
import { useLab } from '../lab/use-lab.ts';

describe('two hosts on one L2 and one behind a router', () => {
  let hosts: Hosts;
  let agents: readonly Agent[];
  let agent: Named<Agent>;
  let box: Named<Container>;
  let externalHost: Host;

  const base = (name: string): string => agent(name).tunnelAddress;
  const gateway = (name: string): string => agent(name).gateway.replace('/24', '');

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    externalHost = await lab.host('outsider', {
      l2: hosts.near,
      address: '10.99.1.66/24',
      gateway: '10.99.1.1',
    });
    // Host a has the fast path on, and the others do not.
    const cluster = await startCluster([hosts.a, hosts.b, hosts.d], ['--fast-path']);
    ({ agents, agent } = cluster);
    box = await containers(lab, agents);
    await directPaths(agents);
  });

  test('on one L2 the route is direct, to the host behind the router it is onlink through flannel.1', async () => {
    const routes = await hosts.a.ip('route show proto 139');
    expect(routes).toMatch(
      new RegExp(`^${agent('b').subnet} via ${hosts.b.address} dev eth0 .*metric 6473`, 'm'),
    );
    expect(routes).toMatch(
      new RegExp(`^${agent('d').subnet} via ${base('d')} dev flannel\\.1 .*onlink`, 'm'),
    );
  });

  test('an unassigned subnet is unreachable, and its traffic is not sent to the default gateway', async () => {
    const routes = await hosts.a.ip('route show type unreachable');
    expect(routes).toMatch(/^unreachable 10\.5\.0\.0\/16 /m);
    const { code, stderr } = await hosts.a.tryRun(['ip', 'route', 'get', '10.5.255.255']);
    expect([code, stderr]).toEqual([2, expect.stringContaining('No route to host')]);
  });

  test('traceroute to the host behind the router crosses flannel.1 and no router', async () => {
    expect(await traceroute(box('a'), box('d').address)).toEqual([gateway('a'), base('d'), box('d').address]);
    expect(await traceroute(box('d'), box('b').address)).toEqual([gateway('d'), base('b'), box('b').address]);
  });

  test('every host reaches every container', async () => {
    for (const { host } of agents)
      for (const to of ['a', 'b', 'd'])
        expect(await ping(host, box(to).address), `${host.name} to ${to}`).toMatchObject({ received: 1 });
  });

  test('an external host on the L2 cannot reach containers', async () => {
    await externalHost.ip(`route add ${agent('a').subnet} via ${hosts.a.address}`);
    const server = await listenTcp(box('a'), 8081);
    const attempts = [
      connectTcp(externalHost, box('a').address, 8081, 2_000),
      ping(externalHost, box('a').address),
    ];
    expect(await Promise.all(attempts)).toMatchObject([null, { received: 0 }]);
    await server.stop();
  });

  test('an external host cannot inject VXLAN frames, because the port is open only to members', async () => {
    await externalHost.ip(
      `link add flannel.1 type vxlan id 1 dstport 8472 local ${externalHost.address} nolearning`,
    );
    const device = await hosts.a.ip('link show flannel.1');
    const mac = /link\/ether (\S+)/.exec(device)?.[1];
    await externalHost.configure([
      'address add 10.5.250.0/32 dev flannel.1',
      'link set flannel.1 up',
      `neighbour add ${base('a')} lladdr ${mac} dev flannel.1 nud permanent`,
      `route add ${base('a')}/32 dev flannel.1 onlink via ${base('a')} src 10.5.250.0`,
    ]);
    await externalHost.run(['bridge', 'fdb', 'add', `${mac}`, 'dev', 'flannel.1', 'dst', hosts.a.address]);
    await hosts.a.run(['nft', '-f', '-'], {
      input: `table ip lab {
        chain came { type filter hook prerouting priority -400;
          iifname flannel.1 ip saddr 10.5.250.0 counter comment "outsider"
          iifname flannel.1 ip saddr ${base('d')} counter comment "member"
        }
      }`,
    });
    await ping(externalHost, base('a'));
    await ping(hosts.d, base('a'));
    const came = await hosts.a.run(['nft', 'list', 'table', 'ip', 'lab']);
    await hosts.a.run(['nft', 'delete', 'table', 'ip', 'lab']);
    expect(came).toMatch(/counter packets 0 bytes 0 comment "outsider"/);
    // The same packet from a member arrives, which shows that the counters work.
    expect(came).toMatch(/counter packets [1-9]\d* bytes \d+ comment "member"/);
  });
});
