/**
 * What other programs of a host are known to do to a container network, done to ours: systemd-networkd removes routes
 * that it did not make, NetworkManager and udev change the tunnel's device, a DHCP client gives it an address, and a
 * provider's network that looks like one L2 is none.
 */
import { afterAll, describe, expect, test } from 'vitest';
import { vtepMac } from '../../../src/cluster/state/leases/vtep-mac.ts';
import { eventually, passes } from '../../support/eventually.ts';
import type { Host } from '../../support/lab/lab.ts';
import { ping, traceroute } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { nodeIdOf } from '../../support/samples/leases.ts';
import { type ContainerHost, containerHost, DataPlane, LEASES } from './data-plane.ts';

const HOST_GW = { Type: 'host-gw' };

describe('programs that work against the agent', () => {
  let host: Host;

  useLab(async (lab) => {
    const l2 = await lab.l2('x');
    host = await lab.host('a', { l2, address: '10.99.1.11/24', gateway: '10.99.1.1' });
  });

  /** A new data plane for each test, so that no entry counts as contested yet. Its peers do not exist. */
  async function dataPlane(): Promise<DataPlane> {
    const plane = new DataPlane(host, LEASES[0]);
    await plane.program(HOST_GW);
    return plane;
  }

  test.each([
    ['networkd removes foreign routes and rules', 'ip route flush proto 139; ip rule flush protocol 139'],
    ["a program changes the device's MAC", 'ip link set flannel.1 address 02:01:02:03:04:05'],
    ['a program sets the device down', 'ip link set flannel.1 down'],
  ])('%s, repeatedly: the agent repairs and reports it, and the final state is complete', async (_, harm) => {
    await using a = await dataPlane();
    const codes = (): readonly string[] => a.reconciler.stats.problems.map(({ code }) => code);
    expect(codes()).not.toContain('contested');
    const program = a.host.start(['sh', '-c', `while :; do ${harm}; sleep 0.02; done`]);
    await eventually('the fight is reported', () => (codes().includes('contested') ? true : undefined));
    await program.stop('SIGKILL');
    await passes('the state is complete', async () => {
      expect(await a.difference()).toEqual([]);
      expect(await a.host.ip('route show proto 139')).toMatch(/10\.5\.2\.0\/24 via 10\.99\.1\.12 dev eth0/);
      expect(await a.host.ip('link show flannel.1')).toContain(vtepMac(nodeIdOf(1)));
    });
  });

  test('a DHCP client on the tunnel keeps its address, and so does tsflannel', async () => {
    await using a = await dataPlane();
    await a.host.ip('address add 192.0.2.5/24 dev flannel.1 valid_lft 3600 preferred_lft 3600');
    await a.reconciler.sync();
    const addresses = await a.host.ip('-brief address show dev flannel.1');
    expect(addresses).toContain('192.0.2.5/24');
    expect(addresses).toContain('10.5.1.0/32');
    expect(await a.difference()).toEqual([]);
    await a.host.ip('address delete 192.0.2.5/24 dev flannel.1');
  });
});

describe('hosts of one subnet that only the provider’s router connects', () => {
  const leases = LEASES.slice(0, 2);
  const planes: ContainerHost[] = [];

  useLab(async (lab) => {
    // Each host has a link of its own to the router, a /32 address, and an explicit route to its gateway.
    const links = await Promise.all(
      leases.map(async (self) => ({ self, l2: await lab.l2(`x${self.number}`) })),
    );
    const router = await lab.router(
      'r',
      links.map(({ l2 }) => ({ l2, address: '10.99.1.1/32' })),
    );
    for (const [place, { self, l2 }] of links.entries()) {
      const host = await lab.host(`h${self.number}`, { l2, address: `${self.address}/32` });
      await host.configure(['route add 10.99.1.1 dev eth0', 'route add default via 10.99.1.1']);
      await router.ip(`route add ${self.address} dev eth${place}`);
      planes.push(await containerHost(lab, host, self));
    }
    for (const plane of planes) await plane.program(HOST_GW, leases);
  });
  afterAll(() => Promise.all(planes.map((plane) => plane[Symbol.asyncDispose]())));

  test('use the tunnel despite their equal prefixes, and reach each other', async () => {
    const [{ host, container }] = planes as [ContainerHost];
    expect(await host.ip('route show proto 139')).toMatch(/^10\.5\.2\.0\/24 via 10\.5\.2\.0 dev flannel\.1/m);
    expect(await ping(container, '10.5.2.2')).toMatchObject({ received: 1, ttl: 62 });
    expect(await traceroute(container, '10.5.2.2')).toEqual(['10.5.1.1', '10.5.2.0', '10.5.2.2']);
  });

  test('cannot reach each other over a direct route', async () => {
    const [{ host, container }] = planes as [ContainerHost];
    await host.ip('route add 10.5.2.0/24 via 10.99.1.12 dev eth0 onlink metric 5');
    expect(await ping(container, '10.5.2.2')).toMatchObject({ received: 0 });
    await host.ip('route delete 10.5.2.0/24 metric 5');
    expect(await ping(container, '10.5.2.2')).toMatchObject({ received: 1 });
  });
});
