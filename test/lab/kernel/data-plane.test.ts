import { once } from 'node:events';
import { afterAll, beforeEach, describe, expect, test } from 'vitest';
import { toIp } from '../../../src/lib/net/ip.ts';
import { becomes } from '../../support/eventually.ts';
import { configureAtOnce } from '../../support/lab/kernel-hosts.ts';
import { KernelWatch, ping, RunningPing, reaches, traceroute } from '../../support/lab/probes.ts';
import { bind } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { type ContainerHost, programAll, threeHosts } from './data-plane.ts';

const HOST_GW = { Type: 'host-gw' };
const VXLAN = { Type: 'vxlan' };
const WATCHED = ['link', 'address', 'route', 'neigh', 'rule'];

describe('two hosts on one L2 and one behind a router', () => {
  let a: ContainerHost;
  let b: ContainerHost;
  let d: ContainerHost;

  useLab(async (lab) => {
    [a, b, d] = await threeHosts(lab);
    // Otherwise the kernel would answer only one traceroute a second.
    for (const { host, container } of [a, b, d])
      for (const namespace of [host, container]) await namespace.sysctl('net.ipv4.icmp_ratelimit', 0);
  });
  beforeEach(() => program(HOST_GW));
  afterAll(() => Promise.all([a, b, d].map((plane) => plane[Symbol.asyncDispose]())));

  async function program(backend: object): Promise<void> {
    await programAll([a, b, d], backend);
    for (const { reconciler } of [a, b, d])
      expect(reconciler.stats).toMatchObject({ desired: 2, installed: 2, foreign: [] });
  }

  async function hasNoProblem(): Promise<void> {
    await becomes('the problems of a', () => a.problems, [], 20_000);
  }

  async function expectAllReach(): Promise<void> {
    const containers = [a, b, d].map(({ container }) => container);
    for (const from of containers)
      for (const to of containers.filter((other) => other !== from))
        expect(await ping(from, to.address), `${from.name} to ${to.name}`).toMatchObject({
          received: 1,
          ttl: 62,
        });
  }

  test('host-gw routes directly on the L2, and over VXLAN to the host behind the router', async () => {
    const routes = await a.host.ip('route show proto 139');
    expect(routes).toMatch(/^10\.5\.2\.0\/24 via 10\.99\.1\.12 dev eth0 metric 6473/m);
    expect(routes).toMatch(
      /^10\.5\.4\.0\/24 via 10\.5\.4\.0 dev flannel\.1 src 10\.5\.1\.0 metric 6473 onlink/m,
    );
    expect(routes).toMatch(/^unreachable 10\.5\.0\.0\/16 metric 4294967295/m);
    await expectAllReach();
    expect(await traceroute(a.container, '10.5.2.2')).toEqual(['10.5.1.1', '10.99.1.12', '10.5.2.2']);
    expect(await traceroute(a.container, '10.5.4.2')).toEqual(['10.5.1.1', '10.5.4.0', '10.5.4.2']);
  });

  test('a host reaches remote containers from its LAN address directly, and from its subnet over VXLAN', async () => {
    expect((await a.kernel.lookup(toIp('10.5.2.2')))?.src).toBe('10.99.1.11');
    expect((await a.kernel.lookup(toIp('10.5.4.2')))?.src).toBe('10.5.1.0');
    expect(await ping(a.host, '10.5.2.2')).toMatchObject({ received: 1, ttl: 63 });
    expect(await ping(a.host, '10.5.4.2')).toMatchObject({ received: 1, ttl: 63 });
  });

  test('unknown neighbours are resolved, without a long wait for an absent one', async () => {
    await a.host.ip('neigh flush dev eth0');
    a.kernel.watchMacsOn('eth0');
    expect([...(await a.kernel.neighboursOn('eth0'))]).toEqual([]);
    const [peer, nobody] = [toIp('10.99.1.12'), toIp('10.99.1.99')];
    const [link]: { address: string }[] = JSON.parse(await b.host.ip('-json link show eth0'));
    expect([...(await a.kernel.neighboursOn('eth0', [peer, nobody]))]).toEqual([[peer, link?.address]]);
  });

  test('traffic to an unassigned subnet is not sent to the default gateway', async () => {
    const lookup = ['ip', 'route', 'get', '10.5.77.2', 'from', '10.5.1.2', 'iif', 'docker0'];
    expect((await a.host.tryRun(lookup)).stderr).toContain('No route to host');
    expect((await a.host.run(lookup.map((word) => word.replace('77', '2')))).trim()).toContain(
      'via 10.99.1.12',
    );
  });

  test('the VXLAN backend tunnels to all peers, and switching backends loses no packets', async () => {
    const running = new RunningPing(a.container, '10.5.2.2');
    await running.answered(10);
    await program(VXLAN);
    expect(await traceroute(a.container, '10.5.2.2')).toEqual(['10.5.1.1', '10.5.2.0', '10.5.2.2']);
    await expectAllReach();
    await program(HOST_GW);
    await program(VXLAN);
    await program(HOST_GW);
    const { sent, received } = await running.stop();
    expect(sent - received).toBe(0);
  });

  // repair.test.ts has every kind of damage. These show that packets pass again after a repair.
  test.each([
    ['the device is deleted', ['link delete flannel.1']],
    [
      'the interface goes down and up',
      ['link set eth0 down', 'link set eth0 up', 'route add default via 10.99.1.1'],
    ],
  ])('%s: the agent repairs it', async (_, commands) => {
    await a.repairedAfter(() => a.host.configure(commands));
    await hasNoProblem();
    for (const to of ['10.5.2.2', '10.5.4.2']) await reaches(a.container, to);
  });

  test('reconciling a correct kernel state changes nothing', async () => {
    // The kernel would confirm these entries five seconds after the last test's ping.
    await Promise.all([a.host.ip('neigh flush dev docker0'), a.container.ip('neigh flush dev eth0')]);
    const watch = await KernelWatch.start(a.host, WATCHED);
    for (let i = 0; i < 3; i++) await a.reconciler.sync();
    await a.program(HOST_GW);
    expect(await watch.stop()).toEqual([]);
  });

  test('foreign kernel objects are unchanged before, during and after a run', async () => {
    await a.host.configure([
      'link add vxlan7 type vxlan id 7 dstport 4789 local 10.99.1.11',
      'link add br-other type bridge',
      // A link-local address would appear at some moment during the test.
      'link set br-other addrgenmode none',
      'address add 192.0.2.1/24 dev br-other',
      'address add 10.5.99.0/32 dev lo',
      'link set br-other up',
      'route add 10.5.2.0/24 via 10.99.1.1 metric 9000',
      'route add 10.5.4.0/24 via 10.99.1.1 proto 139 metric 7000',
      'route add 203.0.113.0/24 via 10.99.1.1 proto 139',
      'route add blackhole 10.5.0.0/16 metric 5000 table 77',
      'rule add fwmark 0x77 table 77',
    ]);
    const foreign = async (): Promise<string> => {
      const routes = (await a.host.ip('route show table all'))
        .split('\n')
        .filter((line) => !/metric (6473|4294967295)/.test(line) && !line.includes('flannel.1'));
      // Leaves out our device, and the timers of the bridge.
      const links = (await a.host.ip('-d link show')).replace(
        /^\d+: flannel\.1[\s\S]*?(?=^\d+: |(?![\s\S]))/m,
        '',
      );
      const still = links.replace(/timer +[\d.]+/g, '');
      const rules = (await a.host.ip('rule show')).split('\n').filter((line) => !line.includes('proto 139'));
      return [...routes, ...rules, still, await a.host.ip('address show dev lo')].join('\n');
    };
    const before = await foreign();
    await a.host.ip('route flush proto 139 metric 6473');
    await program(VXLAN);
    expect(await foreign()).toBe(before);
    await program(HOST_GW);
    await a.host.ip('link delete flannel.1');
    await a.reconciler.sync();
    expect(await foreign()).toBe(before);
    expect(await a.reconciler.removeAll()).toEqual([]);
    expect(await foreign()).toBe(before);
    expect(await a.host.ip('route show metric 6473')).toBe('');
    await a.host.configure([
      'link delete vxlan7',
      'link delete br-other',
      'address delete 10.5.99.0/32 dev lo',
      'route delete 10.5.2.0/24 metric 9000',
      'route delete 10.5.4.0/24 metric 7000',
      'route delete 203.0.113.0/24',
      'route flush table 77',
      'rule delete fwmark 0x77 table 77',
    ]);
  });

  test('a foreign flannel.1 is reported and left unchanged, and direct paths work', async () => {
    await a.reconciler.removeAll();
    await a.host.configure([
      'link add flannel.1 address 02:00:00:aa:bb:cc type vxlan id 1 dstport 8472 local 10.99.1.11 nolearning',
      'address add 10.5.1.0/32 dev flannel.1',
      'link set flannel.1 up',
    ]);
    const before = await a.host.ip('-d address show dev flannel.1');
    await a.program(HOST_GW);
    expect(a.reconciler.stats).toMatchObject({ desired: 2, installed: 1 });
    expect(a.problems).toEqual(['device-conflict']);
    expect(await ping(a.container, '10.5.2.2')).toMatchObject({ received: 1 });
    expect(await a.host.ip('-d address show dev flannel.1')).toBe(before);
    await a.repairedAfter(() => a.host.ip('link delete flannel.1'));
    await hasNoProblem();
    await expectAllReach();
  });

  test('a program that holds the VXLAN port is reported as the cause, and traffic returns when it stops', async () => {
    await a.reconciler.removeAll();
    const holder = await bind(a.host, '0.0.0.0', 8472);
    try {
      const { repaired } = a.reconciler.stats;
      await a.program(VXLAN);
      // Only a later pass can count a repair.
      await a.reconciler.sync();
      expect(a.problems).toEqual(['kernel-refuses']);
      expect(a.reconciler.stats.repaired).toBe(repaired);
      const [refusal] = a.reconciler.problems;
      expect(refusal?.text).toMatch(
        /^Cannot .* the device flannel\.1: .*UDP port 8472, which VXLAN needs, is in use/,
      );
      const [, command = ''] = /Stop the program that "(.*?)" shows/.exec(refusal?.fix ?? '') ?? [];
      expect(await a.host.run(command.split(' '))).toContain(':8472');
    } finally {
      await once(holder.close(), 'close');
    }
    await hasNoProblem();
    await expectAllReach();
  });

  test('an old kernel’s broadcast entry for the subnet base is removed', async () => {
    await a.reconciler.removeAll();
    await a.host.ip(
      'route add broadcast 10.5.1.0 dev docker0 table local proto kernel scope link src 10.5.1.1',
    );
    await program(HOST_GW);
    expect(await a.host.ip('route show table local 10.5.1.0')).toMatch(/^local 10\.5\.1\.0 dev flannel\.1/);
    expect(await ping(d.host, '10.5.1.0')).toMatchObject({ received: 1 });
  });

  /**
   * Adds more foreign routes than the event socket can hold events for, and flushes ours, while the event loop stands still.
   * Resolves to the number of overflows once ours are back. The foreign routes stay.
   */
  async function overflowsOfFlood(route: (high: number, low: number) => string): Promise<number> {
    let overflows = 0;
    const stop = a.kernel.onEvent(({ kind }) => {
      if (kind === 'overflow') overflows++;
    });
    const lines = Array.from({ length: 20_000 }, (_, i) => `route add blackhole ${route(i >> 8, i & 0xff)}`);
    await a.repairedAfter(() => configureAtOnce(a.host, [...lines, 'route flush proto 139']));
    stop();
    return overflows;
  }

  test('a flood of unrelated routes is filtered out by the kernel', async () => {
    expect(await overflowsOfFlood((high, low) => `11.0.${high}.${low}/32`)).toBe(0);
  });

  test('routes deleted during a netlink event overflow are restored', async () => {
    expect(await overflowsOfFlood((high, low) => `10.5.${128 + high}.${low}/32`)).toBeGreaterThan(0);
  });
});
