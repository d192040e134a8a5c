/** What counts as hidden by the cluster's ranges, on a host with 10.5.1.0/24 and 10.6.1.0/24 and one peer. */
import { describe, expect, test } from 'vitest';
import type { NetworkOnHost } from '../../../../src/dataplane/networks/host-networks.ts';
import {
  type AddressUses,
  clusterRanges,
  rangeOverlaps,
} from '../../../../src/diagnose/host/range-overlaps.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { leases } from '../../../support/samples/doctor.ts';

const shop: NetworkOnHost = {
  network: { id: '00000000aa', name: 'shop', range: toCidr('10.6.0.0/16'), internal: false, removingOn: [] },
  bridge: 'tsfl-00000000aa',
  slice: toCidr('10.6.1.0/24'),
  mtu: 1500,
  state: 'isolated',
};
const slots = leases.peers.map(({ nodeId }) => ({ nodeId, slot: 2 }));
const route = (range: string, iface: string): Partial<AddressUses> => ({
  occupied: [{ range: toCidr(range), iface, use: 'the route' }],
});
const overlaps = (found: Partial<AddressUses>, network: NetworkOnHost = shop): string =>
  rangeOverlaps(clusterRanges({ ...leases, networks: { list: [network.network], slots } }, [network]), {
    occupied: [],
    resolvers: [],
    peers: [],
    ...found,
  })
    .map(({ text }) => text)
    .join();

test.each<[string, Partial<AddressUses>, RegExp]>([
  ['a route in the shared network', route('10.5.200.0/24', 'tun0'), /shared network overlaps the route/],
  ['a route that covers a named network', route('10.6.0.0/15', 'tun0'), /network shop overlaps the route/],
  ['a DNS server', { resolvers: [toIp('10.5.0.53')] }, /shared network overlaps the DNS server 10.5.0.53/],
  [
    "a peer in another host's slice",
    { peers: [toIp('10.6.2.50')] },
    /shop overlaps a connection with 10.6.2.50/,
  ],
])('%s is reported', (_, found, expected) => {
  expect(overlaps(found)).toMatch(expected);
});

test.each<[string, Partial<AddressUses>]>([
  ["the route of the network's own bridge", route('10.6.0.0/16', shop.bridge)],
  ["another runtime's bridge in this host's subnet", route('10.5.1.0/24', 'cni0')],
  ["a route to a peer's subnet, which is another problem", route('10.5.2.0/24', 'eth0')],
  ['a DNS server in a container', { resolvers: [toIp('10.5.2.53')] }],
  ['a connection with a container', { peers: ['10.5.1.2', '10.5.2.2', '10.6.1.2'].map(toIp) }],
])('%s is not reported', (_, found) => {
  expect(overlaps(found)).toBe('');
});

test('a summary route around the shared network, as cloud providers and VPNs add, is not reported', () => {
  expect(overlaps(route('10.0.0.0/8', 'eth1'))).not.toContain('shared network');
});

test('a network that this host takes no part in hides nothing', () => {
  expect(overlaps({ peers: [toIp('10.6.0.50')] }, { ...shop, state: 'conflict' })).toBe('');
});

describe('with --host-access', () => {
  const open: NetworkOnHost = { ...shop, network: { ...shop.network, hostAccess: 'all' } };
  const ended: NetworkOnHost = { ...shop, network: { ...shop.network, hostAccess: [] } };
  const container = toIp('10.6.2.50');

  test("another host's container may be a peer and a DNS server", () => {
    expect(overlaps({ peers: [container], resolvers: [container] }, open)).toBe('');
  });

  test("a peer in no host's slice, and a foreign route to a slice, are still reported", () => {
    const found = { peers: [toIp('10.6.3.50')], ...route('10.6.2.0/24', 'tun0') };
    expect(overlaps(found, open)).toMatch(/the route.* a connection with 10.6.3.50/);
  });

  test('after the access has ended, a DNS server is reported, but a leftover connection is not', () => {
    expect(overlaps({ peers: [container] }, ended)).toBe('');
    expect(overlaps({ resolvers: [container] }, ended)).toContain('the DNS server 10.6.2.50');
  });
});
