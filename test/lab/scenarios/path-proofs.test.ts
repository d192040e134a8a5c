/**
 * Paths that fail as real ones do, under real agents: two hosts on one LAN and one behind a router, in both families. Faults
 * are rules on the switch or on a host. Pings show what happens to packets, and `status` what the agents make of it.
 */
import { describe, expect, test } from 'vitest';
import type { PathState, PeerStatus } from '../../../src/api/status.ts';
import { passes, readOnce, until } from '../../support/eventually.ts';
import type { Expected } from '../../support/expected.ts';
import type { Agent } from '../../support/lab/agent.ts';
import {
  addIpv6,
  configFile,
  containers,
  DUAL_STACK,
  fourHosts,
  type Hosts,
  healthy,
  type Named,
  ownRoute,
  routeHas,
  startCluster,
} from '../../support/lab/cluster.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import { CONTAINER_FRAMES, dropOnHost, dropOnSwitch, TUNNEL_FRAMES } from '../../support/lab/packet-drops.ts';
import { orderedPairs, ping, startTraffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

describe('two hosts on one L2 and one behind a router', () => {
  let hosts: Hosts;
  let a: Agent;
  let b: Agent;
  let agents: readonly Agent[];
  let box: Named<Container>;

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    await addIpv6(hosts);
    // As on RHEL. A probe on the path that is not in use fails a strict check, so the agent must loosen it.
    for (const host of [hosts.a, hosts.b])
      for (const name of ['all', 'default', 'eth0']) await host.sysctl(`net.ipv4.conf.${name}.rp_filter`, 1);
    const config = configFile(hosts.a, DUAL_STACK);
    const cluster = await startCluster([hosts.a, hosts.b, hosts.d], ['--config', config]);
    ({ agents } = cluster);
    [a, b] = [cluster.agent('a'), cluster.agent('b')];
    box = await containers(lab, agents);
  });

  async function pathTo(from: Agent, name: string): Promise<PeerStatus> {
    const peer = (await from.status()).peers.find((one) => one.name === name);
    if (peer === undefined) throw new Error(`no path to ${name}`);
    return peer;
  }

  /** Waits until an agent uses this path to a host, and shows these details about it. */
  const reached = (
    from: Agent,
    name: string,
    path: PathState,
    details: Expected<PeerStatus> = {},
  ): Promise<void> => from.showsPeer(name, { path, ...details }, 90_000);

  /** The IPv4 route of a to the containers of b. */
  const route = (): Promise<string> => ownRoute(hosts.a, b.subnet);

  /** Waits until a and b route to each other by this device, in IPv4 (`family` 0) or IPv6 (1). */
  async function routedBy(device: string, family: number): Promise<void> {
    for (const [from, to] of orderedPairs([a, b]))
      await routeHas(from.host, to.subnets[family] ?? '', `dev ${device}`);
  }

  const echoReplies = async (host: Host): Promise<number> => {
    const { kernel: counters }: { kernel: Record<string, number> } = JSON.parse(
      await host.run(['nstat', '-asj', 'IcmpInEchoReps']),
    );
    return counters?.['IcmpInEchoReps'] ?? 0;
  };

  test('converge to direct paths on the L2 and VXLAN across the router, and show both paths', async () => {
    for (const agent of agents) expect((await agent.cli(['status', '--wait', 'direct'])).code).toBe(0);
    await reached(a, 'b', 'direct', {
      mtu: 1500,
      reason: null,
      direct: { state: 'proven', mtu: 1500 },
      vxlan: { state: 'proven', mtu: 1450 },
    });
    await a.prints(['paths', 'b'], [{ name: 'b', path: 'direct' }]);
    await reached(a, 'd', 'vxlan', {
      direct: { state: 'impossible', reason: '10.99.2.14 is behind the router 10.99.1.1' },
      vxlan: { state: 'proven' },
    });
  });

  test('IPv4 needs no routing rule, and no sysctl for marks', async () => {
    expect(await hosts.a.ip('-4 rule')).not.toContain('proto 139');
    const keys = ['net.ipv4.fwmark_reflect', 'net.ipv4.conf.eth0.src_valid_mark'];
    expect(await hosts.a.run(['sysctl', '-n', ...keys])).toBe('0\n0\n');
  });

  const WG_QUICK = ['not fwmark 51820 table 51820', 'table main suppress_prefixlength 0'];
  const TAILSCALE = ['fwmark 0x80000/0xff0000 lookup main pref 5210', 'lookup 51820 pref 5270'];
  test.each([
    ['wg-quick', '-4', WG_QUICK, ['tos 0x1c', 'tos 0x0c', 'flannel.1']],
    ['wg-quick', '-6', WG_QUICK, ['mark 0x10000000', 'mark 0x20000000', 'flannel-v6.1']],
    ['Tailscale', '-4', TAILSCALE, ['tos 0x1c', 'tos 0x0c', 'flannel.1']],
  ])(
    'probes and containers keep to their paths beside the rules of %s, %s',
    async (_, version, added, how) => {
      const [direct, tunnelled, device] = how;
      const rules = () => hosts.a.ip(`${version} rule`);
      const before = await rules();
      const peer = b.subnets[version === '-4' ? 0 : 1]?.replace(/\/.*/, '');
      await hosts.a.ip(
        `${version} route replace ${version === '-4' ? '10.4.0.0/14' : 'fd00::/8'} dev lo table 51820`,
      );
      for (const rule of added) await hosts.a.ip(`${version} rule add ${rule}`);
      await passes('each kind of packet finds its own route', async () => {
        expect(await rules()).toMatch(/ to \S+ lookup main proto 139/);
        expect(await hosts.a.ip(`route get ${peer} ${direct}`)).toMatch(/dev eth0 table (local|6473)/);
        expect(await hosts.a.ip(`route get ${peer} ${tunnelled}`)).toContain(`dev ${device} `);
        expect(await hosts.a.ip(`route get ${peer}`)).toContain('dev eth0 ');
      });
      await healthy([a]);
      for (const rule of added) await hosts.a.ip(`${version} rule delete ${rule}`);
      await until('the rules are as before', async () => (await rules()) === before);
    },
  );

  test('a probe whose route is missing takes no other path', async () => {
    const far = agents[2]?.subnet.replace(/\/.*/, '') ?? '';
    const lookup = await hosts.a.tryRun(['ip', 'route', 'get', far, 'tos', '0x1c']);
    expect(lookup.stderr).toContain('No route to host');
  });

  test("the reply to a direct probe is direct even if a switch has given the probe the tunnel's DSCP", async () => {
    const [from = '', to = ''] = [a, b].map(({ subnet }) => subnet.replace(/\/.*/, ''));
    // The length tells this probe from the agent's.
    const rewrite = 'chain in { type filter hook prerouting priority -400; ip length 128 ip dscp set 3; }';
    await hosts.b.run(['nft', `table ip switch { ${rewrite}; }`]);
    const heal = await dropOnHost(hosts.a, 'input', ['ip length 128 iifname "flannel.1"']);
    await hosts.a.run(['ping', '-nc1', '-W5', '-s100', '-Q', '0x1c', '-I', from, to]);
    await hosts.b.run(['nft', 'delete table ip switch']);
    await heal();
  });

  test('a black-holed direct path fails over to VXLAN, and is restored without packet loss', async () => {
    const outage = await startTraffic([[box('a'), box('b')]]);
    const heal = await dropOnSwitch(hosts.near, CONTAINER_FRAMES);
    await reached(a, 'b', 'vxlan', {
      reason: 'the direct path stopped responding',
      direct: { state: 'dead' },
    });
    await reached(b, 'a', 'vxlan');
    await routedBy('flannel-v6.1', 1);
    expect(await outage.lost()).toBeGreaterThan(0);

    const back = await startTraffic([[box('a'), box('b')]]);
    await heal();
    await reached(a, 'b', 'direct');
    await reached(b, 'a', 'direct');
    for (const family of [0, 1]) await routedBy('eth0', family);
    expect(await back.lost()).toBe(0);
  });

  test("probe replies do not depend on the peer's agent", async () => {
    await b.kill();
    const before = await echoReplies(hosts.a);
    await until('answers of a host without an agent', async () => (await echoReplies(hosts.a)) > before + 15);
    expect(await readOnce(pathTo(a, 'b'))).toMatchObject({ path: 'direct', direct: { state: 'proven' } });
    await b.agent();
    await reached(b, 'a', 'direct');
  });

  test('a blocked tunnel does not affect a working direct path', async () => {
    const heal = await dropOnSwitch(hosts.near, TUNNEL_FRAMES);
    const loss = (await readOnce(pathTo(a, 'b'))).vxlan?.loss;
    await until(
      'a probe in the tunnel is lost',
      async () => ((await pathTo(a, 'b')).vxlan?.loss ?? 0) > (loss ?? 0),
    );
    expect(await readOnce(pathTo(a, 'b'))).toMatchObject({ path: 'direct', direct: { state: 'proven' } });
    expect(await route()).toContain(' dev eth0 ');
    await heal();
  });

  test('when all paths fail, the last route is kept and the path is reported as down', async () => {
    const heal = await dropOnSwitch(hosts.near, [...CONTAINER_FRAMES, ...TUNNEL_FRAMES]);
    // While only one family is down, the reason names that family.
    await reached(a, 'b', 'down', { reason: 'no path responds to probes any more' });
    expect(await route()).toContain(' dev eth0 ');
    await a.reports('peer-down');
    await a.shows({ health: 'degraded' });
    await heal();
    await reached(a, 'b', 'direct');
    await reached(b, 'a', 'direct');
  });

  test("a firewall that drops pings changes no route, even without the peer's agent", async () => {
    const traffic = await startTraffic([[box('a'), box('b')]]);
    // This drops pings and their replies, which are for the host itself, and no packet of a container.
    const heal = await dropOnHost(hosts.b, 'input', ['ip protocol icmp']);
    await reached(a, 'b', 'direct', { direct: { dropsPings: true } });
    await b.stop();
    await reached(a, 'b', 'unproven');
    await a.restart();
    await reached(a, 'b', 'unproven', {
      reason: 'no probe has ever had a reply; a packet filter may drop them',
      direct: { state: 'dead' },
      vxlan: { state: 'dead' },
    });
    expect(await route()).toContain(' dev eth0 ');
    expect(await traffic.lost()).toBe(0);
    await heal();
    await b.agent();
    await reached(a, 'b', 'direct');
  });

  test('a host behind source address filtering from the start is reached over VXLAN, although it drops pings', async () => {
    await a.stop();
    await hosts.a.run(['ip', 'route', 'flush', 'proto', '139']);
    const heal = await dropOnSwitch(hosts.near, CONTAINER_FRAMES);
    await dropOnHost(hosts.b, 'input', ['icmp type echo-request']);
    await a.agent();
    await reached(a, 'b', 'vxlan', { vxlan: { state: 'proven' } });
    await routedBy('flannel.1', 0);
    await reached(b, 'a', 'vxlan');
    expect(await ping(box('a'), box('b').address)).toMatchObject({ received: 1 });
    await heal();
  });
});
