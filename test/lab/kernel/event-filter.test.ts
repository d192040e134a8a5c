import { afterAll, describe, expect, test } from 'vitest';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import type { KernelEvent } from '../../../src/linux/kernel.ts';
import type { NetlinkKernel } from '../../../src/linux/netlink/routing/kernel.ts';
import { nextEvent } from '../../support/kernel-contract.ts';
import { kernelOf, loneHost } from '../../support/lab/kernel-hosts.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';

describe('the netlink event filter', () => {
  let host: Namespace;
  let kernel: NetlinkKernel;
  const told: KernelEvent[] = [];

  let markers = 0;

  useLab(async (lab) => {
    host = await loneHost(await lab.namespace('a'), [
      'link add flannel.1 type vxlan id 1 dstport 8472 local 10.99.1.11',
      'link set flannel.1 up',
    ]);
    kernel = kernelOf(host);
    kernel.onEvent((event) => told.push(event));
    await kernel.read();
    kernel.watchNetworks('test', [toCidr('10.5.0.0/16'), toCidr('10.98.7.3/32'), toCidr('fd00:5::/48')]);
    kernel.watchNetworks('another', [toCidr('192.0.2.128/25')]);
  });

  afterAll(() => kernel.close());

  /** Runs commands and returns their events. Events keep their order, so that of a final marker route is the last one. */
  async function toldOf(lines: readonly string[]): Promise<readonly string[]> {
    told.length = 0;
    // Each call has a marker of its own, because the deletion of the previous one may still be on its way.
    const marker = `11.1.1.${++markers}/32`;
    const last = nextEvent(kernel, (event) => event.kind === 'route' && event.dst === marker);
    await host.configure([
      ...lines,
      `route add ${marker} dev eth0 proto 139`,
      `route delete ${marker} proto 139`,
    ]);
    await last;
    return told.flatMap((event) => {
      if (event.kind === 'neighbour') return [`neighbour on ${event.iface}`];
      return event.kind === 'route' && !event.dst.startsWith('11.1.1.') ? [event.dst] : [];
    });
  }

  test.each([
    ['inside', '10.5.7.0/24', true],
    ['to the container network itself', '10.5.0.0/16', true],
    ['around', '10.0.0.0/8', true],
    ['to an adjacent network that differs by one bit', '10.4.0.0/16', false],
    ['to a wider network elsewhere', '11.0.0.0/8', false],
    ['to a watched host', '10.98.7.3/32', true],
    ['to the neighbour of a watched host', '10.98.7.2/32', false],
    ['that covers a watched host', '10.98.7.0/24', true],
    ['to a network next to a watched host', '10.98.8.0/24', false],
    ['that a second subscriber watches', '192.0.2.200/32', true],
    ['that the second subscriber does not watch', '192.0.2.100/32', false],
    ['everything', '0.0.0.0/0', true],
    ['inside the IPv6 network', 'fd00:5:0:7::/64', true],
    ['that covers the IPv6 network', 'fd00::/16', true],
    ['next to the IPv6 network', 'fd00:6::/48', false],
    ['to all of IPv6', '::/0', true],
  ])('handles a route %s (%s): %s', async (_, dst, expected) => {
    const route = `${dst} dev eth0 metric 77`;
    const events = await toldOf([`route add ${route}`, `route delete ${route}`]);
    // A tunnel that came up a moment ago still learns multicast neighbours of IPv6 by itself.
    const routes = events.filter((event) => !event.startsWith('neighbour'));
    expect(routes).toEqual(expected ? [dst, dst] : []);
  });

  test("the link-local address of a container's veth is not reported, but its other addresses are", async () => {
    const addressEventsOf = async (address: string, iface: string): Promise<number> => {
      await toldOf([`address add ${address} dev ${iface}`]);
      return told.filter((event) => event.kind === 'address' && event.iface === iface).length;
    };
    await toldOf(['link add veth0a1b2c3 type veth peer name veth-lan']);
    expect(await addressEventsOf('fe80::5/64', 'veth0a1b2c3')).toBe(0);
    expect(await addressEventsOf('198.51.100.1/24', 'veth0a1b2c3')).toBeGreaterThan(0);
    expect(await addressEventsOf('fe80::6/64', 'veth-lan')).toBeGreaterThan(0);
    await toldOf(['link delete veth0a1b2c3']);
  });

  test("passes no routes of other tables, except tsflannel's", async () => {
    expect(
      await toldOf([
        'route add 10.5.9.0/24 dev eth0 table 77',
        'route add 10.5.8.0/24 dev eth0 table 77 proto 139',
      ]),
    ).toEqual(['10.5.8.0/24']);
  });

  test('passes neighbour events of tunnel devices only', async () => {
    const at = (ip: string, dev: string): string =>
      `neigh add ${ip} lladdr 02:00:00:00:00:09 dev ${dev} nud permanent`;
    expect(await toldOf([at('10.99.1.50', 'eth0'), at('10.5.50.0', 'flannel.1')])).toEqual([
      'neighbour on flannel.1',
    ]);
    expect(
      await toldOf(['neigh delete 10.99.1.50 dev eth0', 'neigh delete 10.5.50.0 dev flannel.1']),
    ).toContain('neighbour on flannel.1');
  });

  test("passes MAC changes of the uplink's neighbours when requested", async () => {
    kernel.watchMacsOn('eth0');
    const known = (mac: string): string => `neigh replace 10.99.1.50 lladdr ${mac} dev eth0 nud stale`;
    await toldOf([
      known('02:00:00:00:00:09'),
      known('02:00:00:00:00:0a'),
      'neigh delete 10.99.1.50 dev eth0',
    ]);
    expect(told.filter(({ kind }) => kind === 'mac' || kind === 'neighbour')).toEqual(
      ['02:00:00:00:00:09', '02:00:00:00:00:0a'].map((mac) => ({
        kind: 'mac',
        iface: 'eth0',
        ip: '10.99.1.50',
        mac,
      })),
    );
  });

  test("passes all events when the conditions exceed the filter's size limit", async () => {
    const many = Array.from({ length: 500 }, (_, i) => toCidr(`${20 + (i % 100)}.${i % 256}.7.0/24`));
    kernel.watchNetworks('many', many);
    const [some = ''] = many.slice(321);
    expect(await toldOf([`route add ${some} dev eth0`])).toEqual([some]);
  });
});
