/**
 * Routes, hops and packet sizes in a network of IPv4, and what an external host gets. Two hosts are on one LAN and one is
 * behind a router, so one pair talks directly and two through VXLAN. The containers are made by the CNI plugins bridge and
 * host-local, fed from subnet.env as flannel's users feed them.
 */
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { Agent } from '../../support/lab/agent.ts';
import { areWell, directPaths, fourHosts, type Hosts, startVoters } from '../../support/lab/cluster.ts';
import type { Host, Lab } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { connectTcp, listenTcp, ping, traceroute } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** Debian's directory of CNI plugins. */
const PLUGINS = '/usr/lib/cni';
const IPERF_PORT = 5201;
/** The bytes of the IPv4 and ICMP headers. */
const HEADERS = 28;

interface Pod {
  readonly agent: Agent;
  readonly namespace: Namespace;
  readonly address: string;
}

async function pod(lab: Lab, agent: Agent): Promise<Pod> {
  const { host } = agent;
  const namespace = await lab.namespace(`pod${host.name}`);
  const variables = agent.subnetEnv() ?? {};
  const configuration = {
    cniVersion: '0.4.0',
    name: 'tsflannel',
    type: 'bridge',
    bridge: 'cni0',
    isGateway: true,
    mtu: Number(variables['FLANNEL_MTU']),
    ipMasq: false,
    ipam: {
      type: 'host-local',
      ranges: [[{ subnet: agent.subnet }]],
      routes: [{ dst: '0.0.0.0/0' }],
      dataDir: join(host.directory, 'cni'),
    },
  };
  const answer = await host.run([join(PLUGINS, 'bridge')], {
    input: JSON.stringify(configuration),
    env: {
      CNI_COMMAND: 'ADD',
      CNI_CONTAINERID: namespace.netns,
      CNI_NETNS: `/run/netns/${namespace.netns}`,
      CNI_IFNAME: 'eth0',
      CNI_PATH: PLUGINS,
    },
  });
  const result: { readonly ips: readonly { readonly address: string }[] } = JSON.parse(answer);
  return { agent, namespace, address: result.ips[0]?.address.replace(/\/.*/, '') ?? '' };
}

/** Sends 4 MiB from one container to another, and resolves with the mebibytes that the receiver counted. */
async function iperf(from: Pod, to: Pod, options: readonly string[]): Promise<number> {
  const server = to.namespace.start(['iperf3', '--server', '--one-off', '--forceflush']);
  await server.line(new RegExp(`listening on ${IPERF_PORT}`));
  await from.namespace.run(['iperf3', '--client', to.address, '--bytes', '4M', ...options]);
  const line = await server.line(/ [KMG]Bytes .* receiver/);
  const [, amount, unit = ''] = /([\d.]+) ([KMG])Bytes/.exec(line) ?? [];
  return Number(amount) * 1024 ** ('KMG'.indexOf(unit) - 1);
}

const gatewayOf = ({ agent }: Pod): string => agent.gateway.replace('/24', '');

describe('CNI plugins on three hosts, host-gw and vxlan mixed', () => {
  let hosts: Hosts;
  let externalHost: Host;
  let a: Pod;
  let b: Pod;
  let d: Pod;
  let pairs: readonly (readonly [from: Pod, to: Pod, mtu: number])[];

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    externalHost = await lab.host('outsider', {
      l2: hosts.near,
      address: '10.99.1.66/24',
      gateway: '10.99.1.1',
    });
    const { agents } = await startVoters([hosts.a, hosts.b, hosts.d]);
    await directPaths(agents);
    const pods = [];
    for (const agent of agents) pods.push(await pod(lab, agent));
    [a, b, d] = pods as [Pod, Pod, Pod];
    pairs = [
      [a, b, 1500],
      [b, a, 1500],
      [a, d, 1450],
      [d, b, 1450],
    ];
  });

  test("assign the first address of the host's subnet", () => {
    for (const { agent, address } of [a, b, d]) expect(address).toBe(agent.subnet.replace('.0/24', '.2'));
  });

  test('containers reach each other with their own address', async () => {
    for (const { namespace } of [a, b, d]) await listenTcp(namespace, 8080);
    for (const [from, to] of pairs) {
      expect(await ping(from.namespace, to.address)).toMatchObject({ received: 1, ttl: 62 });
      expect(await connectTcp(from.namespace, to.address, 8080)).toBe(from.address);
    }
  });

  test('the direct path carries full-size packets unfragmented, and the tunnel that size minus overhead', async () => {
    for (const [from, to, mtu] of pairs) {
      const whole = { size: mtu - HEADERS, dontFragment: true };
      expect([to.address, await ping(from.namespace, to.address, whole)]).toMatchObject([
        to.address,
        { received: 1 },
      ]);
      const tooLarge = { size: mtu - HEADERS + 1, dontFragment: true };
      expect(await ping(from.namespace, to.address, tooLarge)).toMatchObject({ received: 0 });
    }
  });

  test('TCP and UDP work on both paths, including fragmented datagrams', async () => {
    for (const to of [b, d]) {
      expect(await iperf(a, to, ['--bitrate', '200M'])).toBeGreaterThan(1);
      expect(await iperf(a, to, ['--udp', '--bitrate', '50M', '--length', '8000'])).toBeGreaterThan(1);
    }
  });

  test('doctor passes on every host', async () => {
    await areWell([a, b, d].map(({ agent }) => agent));
  });

  test('on one L2 the route is direct, to the host behind the router it is onlink through flannel.1', async () => {
    const routes = await hosts.a.ip('route show proto 139');
    expect(routes).toMatch(
      new RegExp(`^${b.agent.subnet} via ${hosts.b.address} dev eth0 .*metric 6473`, 'm'),
    );
    expect(routes).toMatch(
      new RegExp(`^${d.agent.subnet} via ${d.agent.tunnelAddress} dev flannel\\.1 .*onlink`, 'm'),
    );
  });

  test('an unassigned subnet is unreachable, and its traffic is not sent to the default gateway', async () => {
    const routes = await hosts.a.ip('route show type unreachable');
    expect(routes).toMatch(/^unreachable 10\.5\.0\.0\/16 /m);
    const { code, stderr } = await hosts.a.tryRun(['ip', 'route', 'get', '10.5.255.255']);
    expect([code, stderr]).toEqual([2, expect.stringContaining('No route to host')]);
  });

  test('traceroute to the host behind the router crosses flannel.1 and no router', async () => {
    expect(await traceroute(a.namespace, d.address)).toEqual([
      gatewayOf(a),
      d.agent.tunnelAddress,
      d.address,
    ]);
    expect(await traceroute(d.namespace, b.address)).toEqual([
      gatewayOf(d),
      b.agent.tunnelAddress,
      b.address,
    ]);
  });

  test('every host reaches every container', async () => {
    for (const host of [hosts.a, hosts.b, hosts.d])
      for (const { address } of [a, b, d])
        expect(await ping(host, address), `${host.name} to ${address}`).toMatchObject({ received: 1 });
  });

  test('an external host on the L2 cannot reach containers', async () => {
    await externalHost.ip(`route add ${a.agent.subnet} via ${hosts.a.address}`);
    const server = await listenTcp(a.namespace, 8081);
    const attempts = [connectTcp(externalHost, a.address, 8081, 2_000), ping(externalHost, a.address)];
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
      `neighbour add ${a.agent.tunnelAddress} lladdr ${mac} dev flannel.1 nud permanent`,
      `route add ${a.agent.tunnelAddress}/32 dev flannel.1 onlink via ${a.agent.tunnelAddress} src 10.5.250.0`,
    ]);
    await externalHost.run(['bridge', 'fdb', 'add', `${mac}`, 'dev', 'flannel.1', 'dst', hosts.a.address]);
    await hosts.a.run(['nft', '-f', '-'], {
      input: `table ip lab {
        chain came { type filter hook prerouting priority -400;
          iifname flannel.1 ip saddr 10.5.250.0 counter comment "outsider"
          iifname flannel.1 ip saddr ${d.agent.tunnelAddress} counter comment "member"
        }
      }`,
    });
    await ping(externalHost, a.agent.tunnelAddress);
    await ping(hosts.d, a.agent.tunnelAddress);
    const came = await hosts.a.run(['nft', 'list', 'table', 'ip', 'lab']);
    await hosts.a.run(['nft', 'delete', 'table', 'ip', 'lab']);
    expect(came).toMatch(/counter packets 0 bytes 0 comment "outsider"/);
    // The same packet from a member arrives, which shows that the counters work.
    expect(came).toMatch(/counter packets [1-9]\d* bytes \d+ comment "member"/);
  });
});
