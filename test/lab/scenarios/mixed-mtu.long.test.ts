/**
 * Hosts whose links take packets of different lengths. Whatever containers send arrives, or is refused with the length that
 * fits. `big` has jumbo frames and `small` has not; the switch carries them, and the NIC of `small` drops them silently.
 * `port` has jumbo frames behind a switch port that drops them silently. `away` is behind a router.
 */
import { describe, expect, test } from 'vitest';
import { passes, readOnce } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import {
  areWell,
  byName,
  containers,
  directPaths,
  joinCluster,
  type Named,
  ownRoute,
  startVoters,
} from '../../support/lab/cluster.ts';
import type { Container, L2 } from '../../support/lab/lab.ts';
import { orderedPairs, ping } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** The bytes of the IPv4 and ICMP headers. */
const HEADERS = 28;
const BULK_BYTES = 400_000;
/** A bridge lets some frames pass that exceed the MTU of its port by the length of a VLAN tag. */
const VLAN_TAG = 4;

/** The MTU of each host's link, by host name; a direct path has the smaller MTU of its two ends. */
const DIRECT: Readonly<Record<string, number>> = { big: 9000, small: 1500, port: 1400 };
/** The MTU of the tunnel between each host and the host `away`; VXLAN's headers take fifty bytes. */
const VXLAN: Readonly<Record<string, number>> = { big: 1450, small: 1450, port: 1350 };
const PAIRS = orderedPairs(['big', 'small', 'port', 'away']);

function expectedMtu(a: string, b: string): number {
  if (a === 'away' || b === 'away') return VXLAN[a === 'away' ? b : a] ?? 0;
  return Math.min(DIRECT[a] ?? 0, DIRECT[b] ?? 0);
}

describe('jumbo frames on some hosts', () => {
  let near: L2;
  let agents: readonly Agent[];
  let agent: Named<Agent>;
  let box: Named<Container>;

  useLab(async (lab) => {
    near = await lab.l2('near');
    const far = await lab.l2('far');
    await lab.router('router', [
      { l2: near, address: '10.99.1.1/24' },
      { l2: far, address: '10.99.2.1/24' },
    ]);
    const host = (name: string, l2: L2, address: string, mtu: number) =>
      lab.host(name, { l2, address: `${address}/24`, mtu, gateway: address.replace(/\d+$/, '1') });
    const cluster = await startVoters([
      await host('big', near, '10.99.1.11', 9000),
      await host('small', near, '10.99.1.12', 1500),
      await host('away', far, '10.99.2.14', 1500),
    ]);
    agents = [...cluster.agents, await joinCluster(cluster, await host('port', near, '10.99.1.13', 9000))];
    agent = byName(agents.map((one) => [one.host.name, one]));
    box = await containers(lab, agents);
    await directPaths(agents);
  });

  /** The MTU of a path that probes have proven, as the sender's agent knows it; else 0. */
  async function pathMtu(from: string, to: string): Promise<number> {
    const peer = (await agent(from).status()).peers.find(({ name }) => name === to);
    return peer?.path === 'unproven' ? 0 : (peer?.mtu ?? 0);
  }

  /** Sends a ping of 8,000 bytes that may be cut (`dont`) or may not (`do`), and resolves with what ping printed. */
  async function longPing(from: string, to: string, discovery: 'do' | 'dont'): Promise<string> {
    const { stdout, stderr } = await box(from).tryRun([
      'ping',
      '-n',
      '-c1',
      '-W2',
      '-s8000',
      '-M',
      discovery,
      box(to).address,
    ]);
    return stdout + stderr;
  }

  test('doctor passes with NICs of different MTU', async () => {
    await areWell([agent('big'), agent('small')]);
  });

  test('probes find the MTU of every path, even when a switch port limits it', async () => {
    // The port is narrowed only now, because the TCP streams of a join would not pass it. A restart has paths probed again.
    await near.ip('link set port-eth0 mtu 1396');
    await Promise.all(agents.map((one) => one.restart()));
    for (const [from, to] of PAIRS) {
      const mtu = expectedMtu(from, to);
      await passes(`the path from ${from} to ${to} carries ${mtu} bytes`, async () => {
        const found = await pathMtu(from, to);
        expect(found).toBeLessThanOrEqual(mtu);
        expect(found).toBeGreaterThanOrEqual(mtu - VLAN_TAG);
      });
    }
  });

  test("containers keep their host's link MTU, and routes carry any lower path MTU", async () => {
    expect(agents.map((one) => one.subnetEnv()?.['FLANNEL_MTU'])).toEqual(['9000', '1500', '1500', '9000']);
    for (const to of ['small', 'port', 'away'])
      await passes(`the route to ${to} has the path MTU`, async () =>
        expect(await ownRoute(agent('big').host, agent(to).subnet)).toContain(
          ` mtu ${await pathMtu('big', to)} `,
        ),
      );
  });

  test("a packet of the full path MTU arrives with Don't Fragment set", async () => {
    for (const [from, to] of PAIRS) {
      const size = (await readOnce(pathMtu(from, to))) - HEADERS;
      const { received } = await ping(box(from), box(to).address, { size, dontFragment: true });
      expect(received, `${size} bytes from ${from} to ${to}`).toBe(1);
    }
  });

  test.each(['small', 'port'])(
    'an oversized packet to %s gets an ICMP error with the path MTU, which the sender caches',
    async (to) => {
      const mtu = await readOnce(pathMtu('big', to));
      expect(await longPing('big', to, 'do')).toContain(`(mtu = ${mtu})`);
      expect(await box('big').ip(`route get ${box(to).address}`)).toContain(`mtu ${mtu}`);
    },
  );

  test('TCP and fragmentable datagrams pass in both directions between all hosts', async () => {
    const serve = `require('net').createServer((s) => s.on('error', () => {}).end(Buffer.alloc(${BULK_BYTES})))
      .listen(9090, '0.0.0.0', () => console.log('listening'))`;
    for (const { host } of agents)
      await box(host.name)
        .start([process.execPath, '-e', serve])
        .line(/^listening$/);
    for (const [from, to] of PAIRS) {
      expect(await longPing(from, to, 'dont'), `${from} to ${to}`).toContain(' 1 received');
      const script = `exec 3<>/dev/tcp/${box(to).address}/9090 && wc -c <&3`;
      const { stdout } = await box(from).tryRun(['timeout', '20', 'bash', '--norc', '-c', script]);
      expect(Number(stdout), `${from} to ${to}`).toBe(BULK_BYTES);
    }
  });

  test('a route without the path MTU drops every large packet', async () => {
    await agent('big').host.ip(`route add ${agent('small').subnet} via 10.99.1.12 dev eth0 metric 5`);
    await box('big').ip('route flush cache');
    expect(await ping(box('big'), box('small').address)).toMatchObject({ received: 1 });
    expect(await longPing('big', 'small', 'dont')).toContain(' 0 received');
  });
});
