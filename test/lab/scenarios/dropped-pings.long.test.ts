/**
 * Hosts that suppress pings in the usual ways, on networks where only one path works. Each case starts two
 * agents that have never had a reply, in both families.
 */
import { describe, expect, test } from 'vitest';
import { entryOf } from '../../../src/api/problems/catalogue.ts';
import { readOnce } from '../../support/eventually.ts';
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
  routeHas,
  startCluster,
} from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { CONTAINER_FRAMES, dropOnSwitch, TUNNEL_FRAMES } from '../../support/lab/packet-drops.ts';
import { orderedPairs, ping } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

function firewall(hook: string, rules: string): string {
  return `nft 'table inet admin { chain ${hook} { type filter hook ${hook} priority mangle; ${rules}; }; }'`;
}

function onlyPorts(hook: string, udpPorts: string, scope = ''): string {
  const basics =
    'ct state established accept; icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept';
  return firewall(
    hook,
    `policy drop; ${basics}; tcp dport 6473 accept; ${scope} udp dport { ${udpPorts} } accept`,
  );
}

const ignoreEchoes = (value: number): string =>
  `sysctl -q net.ipv4.icmp_echo_ignore_all=${value} net.ipv6.icmp.echo_ignore_all=${value}`;
const OPEN = 'true';
const SYSCTL = ignoreEchoes(1);
const INPUT = onlyPorts('input', '6473, 8472', 'iifname eth0');
const OUTPUT = onlyPorts('output', '6473, 8472');
const EARLY = firewall('prerouting', 'fib daddr type local ip protocol icmp drop');
const REJECT = firewall('input', 'icmp type echo-request reject; icmpv6 type echo-request reject');

describe('two hosts on one L2', () => {
  let hosts: Hosts;
  let a: Agent;
  let b: Agent;
  let box: Named<Container>;

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    await addIpv6(hosts);
    const cluster = await startCluster([hosts.a, hosts.b], ['--config', configFile(hosts.a, DUAL_STACK)]);
    a = cluster.agent('a');
    b = cluster.agent('b');
    box = await containers(lab, cluster.agents);
  });

  async function dropInNetwork(frames: readonly string[]): Promise<void> {
    await hosts.near.run(['nft', 'flush ruleset']);
    await dropOnSwitch(hosts.near, frames);
  }

  /** Restarts both agents without their routes, after a shell command on each host. */
  async function startWith(onA: string, onB: string, frames: readonly string[]): Promise<void> {
    await Promise.all([a.stop(), b.stop()]);
    const reset = `nft 'add table inet admin; delete table inet admin'; ${ignoreEchoes(0)}
      ip route flush proto 139; ip -6 route flush proto 139`;
    await hosts.a.run(['sh', '-ec', `${reset}; ${onA}`]);
    await hosts.b.run(['sh', '-ec', `${reset}; ${onB}`]);
    await dropInNetwork(frames);
    await Promise.all([a.agent(), b.agent()]);
  }

  async function expectTrafficBy(path: 'direct' | 'vxlan'): Promise<void> {
    const other = path === 'direct' ? 'vxlan' : 'direct';
    const peers = [{ path, [path]: { state: 'proven' }, [other]: { state: 'dead' } }];
    for (const [from, to] of orderedPairs([a, b])) {
      await from.shows({ peers });
      for (const subnet of to.subnets) {
        const tunnel = subnet.includes(':') ? 'flannel-v6.1' : 'flannel.1';
        await routeHas(from.host, subnet, `dev ${path === 'direct' ? 'eth0' : tunnel}`);
      }
    }
    expect(await ping(box('a'), box('b').address)).toMatchObject({ received: 1 });
    await healthy([a, b]);
  }

  test.each([
    ['one host opens only the documented ports', OPEN, INPUT],
    ['both hosts do so', INPUT, INPUT],
    ['both hosts filter their output', OUTPUT, OUTPUT],
    ['one host rejects pings, and the other drops them before routing', REJECT, EARLY],
    ['both kernels ignore pings', SYSCTL, SYSCTL],
  ])('use the tunnel behind a source check if %s', async (_, onA, onB) => {
    await startWith(onA, onB, CONTAINER_FRAMES);
    await expectTrafficBy('vxlan');
    await a.prints(['why', 'b'], 'Host b is reachable. Path: vxlan.');
  });

  test('show that pings are dropped, and list no probe as a connection', async () => {
    await a.prints(['paths'], 'pings are dropped');
    const { code, stdout } = await a.cli(['connections']);
    expect([code, stdout]).toEqual([0, expect.not.stringContaining('/udp')]);
  });

  test('use the tunnel if the direct path works in one direction only', async () => {
    await startWith(INPUT, INPUT, [`ip saddr ${a.subnets[0]}`, `ip6 saddr ${a.subnets[1]}`]);
    await expectTrafficBy('vxlan');
  });

  test("use the tunnel if a security group opens only the agents' port to container addresses", async () => {
    await startWith(
      INPUT,
      INPUT,
      CONTAINER_FRAMES.map((match) => `udp dport 6473 accept; ${match}`),
    );
    await expectTrafficBy('vxlan');
  });

  test('use the direct path if the tunnel port is closed', async () => {
    await startWith(SYSCTL, onlyPorts('input', '6473'), []);
    await expectTrafficBy('direct');
  });

  test("find a path's MTU, and leave it when it fails", async () => {
    await startWith(SYSCTL, SYSCTL, ['ip saddr 10.5.0.0/16 ip length > 1400']);
    await a.shows({ peers: [{ path: 'direct', mtu: 1400 }] });
    await dropInNetwork(CONTAINER_FRAMES);
    await expectTrafficBy('vxlan');
  });

  test('blame the tunnel port if agent probes are lost too', async () => {
    await dropInNetwork([...CONTAINER_FRAMES, ...TUNNEL_FRAMES]);
    await a.prints(['why', 'b'], 'Open UDP port 8472');
  });

  test.each([
    ['all pings', () => firewall('prerouting', 'ip protocol icmp drop')],
    [
      "all but one port for a peer's subnet",
      () => firewall('forward', `ip saddr ${a.subnet} tcp dport 80 accept; ip saddr ${a.subnet} drop`),
    ],
  ])('only warn, and pass the check of an upgrade, if a host drops %s', async (_, rules) => {
    await startWith(OPEN, rules(), []);
    await b.reports('forwarding-limited', { severity: 'warning' });
    await b.json(['status', '--wait', 'healthy', '--timeout', '60s']);

    const { results, problems } = await readOnce(b.doctor());
    const findings = results.find(({ code }) => code === 'D04')?.findings;
    expect(findings).toMatchObject([{ code: 'forwarding-limited', severity: 'warning' }]);
    const faults = results
      .flatMap((result) => result.findings)
      .filter(({ code }) => !entryOf(code)?.isAdvisory);
    expect(faults, problems.join()).toEqual([]);
  });

  test('name the rule, and no port, if a host lets no probe out', async () => {
    await startWith(OPEN, firewall('output', 'ip daddr 10.5.0.0/16 drop'), []);
    await a.prints(
      ['why', 'b'],
      /The pings that verify paths between a and b.*ip\s+daddr\s+10.5.0.0\/16\s+drop/s,
    );
    await routeHas(hosts.a, b.subnet, 'dev eth0');
  });
});
