import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { readInterfaceFacts } from '../../../../src/dataplane/interface/interface-facts.ts';
import { directLookup, RouteLookup } from '../../../../src/dataplane/paths/route-lookup.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { RouteAnswer } from '../../../../src/lib/net/link.ts';
import { KernelError } from '../../../../src/linux/kernel.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { foreignRoute } from '../../../support/samples/kernel.ts';

const peer = toIp('10.99.1.12');
const onLink: RouteAnswer = { type: 'unicast', iface: 'eth0', gateway: null, src: toIp('10.99.1.11') };

test.each<readonly [RouteAnswer | null, string | null]>([
  [onLink, null],
  [{ ...onLink, gateway: toIp('10.99.1.1') }, '10.99.1.12 is behind the router 10.99.1.1'],
  [{ ...onLink, iface: 'wg0' }, '10.99.1.12 is on wg0, not on eth0'],
  [{ ...onLink, type: 'local' }, 'it advertises 10.99.1.12, which is an address of this host'],
  [{ ...onLink, type: 'broadcast' }, '10.99.1.12 is not a unicast address on this host'],
  [null, 'this host has no route to 10.99.1.12'],
])('the route lookup %j gives a direct path to the peer, or the reason why not', (answer, reason) => {
  expect(directLookup(peer, 'eth0', answer)).toMatchObject(
    reason === null ? { direct: true } : { direct: false, reason },
  );
});

describe('route lookup results', () => {
  let kernel: FakeKernel;
  let lookup: RouteLookup;
  let changes: number;
  let lookups: number;

  beforeEach(() => {
    vi.useFakeTimers();
    kernel = new FakeKernel();
    changes = 0;
    lookups = 0;
    lookup = new RouteLookup({
      kernel: {
        lookup: (ip) => {
          lookups++;
          return kernel.lookup(ip);
        },
        watchNetworks: () => undefined,
        onEvent: (listener) => kernel.onEvent(listener),
      },
      onChange: () => changes++,
    });
  });

  afterEach(async () => {
    await lookup.close();
    vi.useRealTimers();
  });

  test('are available for every peer when setPeers resolves', async () => {
    await lookup.setPeers('eth0', [peer, toIp('10.98.0.2')]);
    expect([...lookup.results]).toMatchObject([
      [peer, { direct: true }],
      ['10.98.0.2', { direct: false }],
    ]);
    await lookup.setPeers('eth0', [peer]);
    expect([...lookup.results.keys()]).toEqual([peer]);
  });

  test('of known peers are not looked up again, unless the interface changes', async () => {
    await lookup.setPeers('eth0', [peer]);
    lookups = 0;
    await lookup.setPeers('eth0', [peer, toIp('10.99.1.13')]);
    expect([lookups, changes]).toEqual([1, 0]);
    await lookup.setPeers('eth1', [peer, toIp('10.99.1.13')]);
    expect(lookups).toBe(3);
    expect(lookup.results.get(peer)).toMatchObject({ direct: false });
  });

  test('are those of the newest peers, also when setPeers is called just as a round ends', async () => {
    for (let steps = 0; steps < 30; steps++) {
      const before = lookup.setPeers('eth0', [peer]);
      for (let step = 0; step < steps; step++) await Promise.resolve();
      await lookup.setPeers('eth0', [toIp('10.98.0.2')]);
      expect([steps, ...lookup.results.keys()]).toEqual([steps, '10.98.0.2']);
      await before;
    }
  });

  test('follow changes of the routes, and a change is reported', async () => {
    await lookup.setPeers('eth0', [peer]);
    changes = 0;
    kernel.addRoute(foreignRoute('10.99.1.12/32'));
    await vi.advanceTimersByTimeAsync(10);
    expect(lookup.results.get(peer)).toEqual({
      direct: false,
      reason: '10.99.1.12 is behind the router 10.99.1.1',
    });
    expect(changes).toBe(1);
    kernel.emit({ kind: 'link', vxlan: false, iface: 'eth0' });
    await vi.advanceTimersByTimeAsync(10);
    expect(changes).toBe(1);
  });

  test("are not refreshed for changes of tsflannel's own routes or of ARP entries", async () => {
    await lookup.setPeers('eth0', [peer]);
    lookups = 0;
    kernel.emit({ kind: 'neighbour', iface: 'eth0' });
    kernel.emit({ kind: 'route', table: 254, protocol: 139, dst: toCidr('10.5.2.0/24') });
    await vi.advanceTimersByTimeAsync(5_000);
    expect(lookups).toBe(0);
  });

  test("are refreshed for a container's interface only if it leads to a peer", async () => {
    kernel.addRoute(foreignRoute('10.99.1.12/32', { iface: 'veth1' }));
    await lookup.setPeers('eth0', [peer]);
    await vi.advanceTimersByTimeAsync(5_000);
    lookups = 0;
    kernel.emit({ kind: 'link', vxlan: false, iface: 'veth2' });
    kernel.emit({ kind: 'address', iface: 'veth2' });
    await vi.advanceTimersByTimeAsync(5_000);
    expect(lookups).toBe(0);
    kernel.emit({ kind: 'link', vxlan: false, iface: 'veth1' });
    await vi.advanceTimersByTimeAsync(5_000);
    expect(lookups).toBe(1);
  });

  test('are looked up a bounded number of times, however many routes a routing daemon changes', async () => {
    await lookup.setPeers('eth0', [peer]);
    lookups = 0;
    for (let i = 0; i < 10_000; i++) {
      kernel.emit({ kind: 'route', table: 254, protocol: 186, dst: toCidr('192.0.2.0/24') });
      await vi.advanceTimersByTimeAsync(1);
    }
    expect(lookups).toBeGreaterThan(10);
    expect(lookups).toBeLessThan(60);
  });

  test('are kept while the kernel does not respond, and are refreshed later', async () => {
    await lookup.setPeers('eth0', [peer]);
    const { lookup: ask } = kernel;
    kernel.lookup = () => Promise.reject(new KernelError('EIO', 'look up', 'planted'));
    kernel.addRoute(foreignRoute('10.99.1.12/32'));
    await vi.advanceTimersByTimeAsync(100);
    expect(lookup.results.get(peer)).toEqual({ direct: true });
    kernel.lookup = ask;
    await vi.advanceTimersByTimeAsync(2_000);
    expect(lookup.results.get(peer)).toMatchObject({ direct: false });
  });
});

test('interface selection gets the requested route lookups and the best default route', async () => {
  const kernel = new FakeKernel();
  kernel.addRoute(foreignRoute('0.0.0.0/0', { iface: 'wlan0', metric: 600 }));
  kernel.addRoute(foreignRoute('0.0.0.0/0', { iface: 'eth0', metric: 100, via: peer }));
  const network = await readInterfaceFacts(kernel, { canReach: peer, joins: null, peers: [], last: {} });
  expect(network).toMatchObject({
    routeToReach: onLink,
    routeToJoined: null,
    defaultIfaces: { 4: 'eth0', 6: null },
    defaultSource: onLink.src,
  });
  expect(network.links).toBe(kernel.links);
});
