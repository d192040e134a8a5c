import { describe, expect, test } from 'vitest';
import { delta } from '../../../../src/dataplane/kernel/delta.ts';
import {
  type FlannelNetwork,
  isFlannelDevice,
  isFlannelRoute,
} from '../../../../src/dataplane/kernel/flannel.ts';
import { networkConflicts } from '../../../../src/dataplane/kernel/network-conflicts.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Link } from '../../../../src/lib/net/link.ts';
import { NOTHING_DESIRED, WIREGUARD_DEVICE } from '../../../../src/linux/desired-state.ts';
import type { ActualRoute } from '../../../../src/linux/kernel.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { foreignRoute, link, NODE_ID } from '../../../support/samples/kernel.ts';

const flannel: FlannelNetwork = {
  devices: new Set(['flannel.1', 'flannel-v6.1']),
  ranges: [
    { network: toCidr('10.5.0.0/16'), length: 24, min: toIp('10.5.1.0'), max: toIp('10.5.199.0') },
    { network: toCidr('fd00::/48'), length: 64, min: toIp('fd00:0:0:1::'), max: toIp('fd00:0:0:ffff::') },
  ],
};
const direct = foreignRoute('10.5.12.0/24', { protocol: 3 });
const tunnelled: ActualRoute = { ...direct, via: toIp('10.5.12.0'), iface: 'flannel.1', onlink: true };
const ipv6 = { dst: toCidr('fd00:0:0:12::/64'), metric: 1024 };

describe('a route is recognised as flannel’s', () => {
  test.each<[string, ActualRoute]>([
    ['with the protocol of flannel 0.29', { ...direct, protocol: 77 }],
    ["if it goes via a host's address", direct],
    ["if it goes through flannel's device", tunnelled],
    [
      "if it goes through flannel's device to a podCIDR of another length",
      { ...tunnelled, dst: toCidr('10.5.12.0/25') },
    ],
    [
      "if it goes through flannel's device to a subnet beyond SubnetMax",
      { ...tunnelled, dst: toCidr('10.5.200.0/24'), via: toIp('10.5.200.0') },
    ],
    ['if it leads to a departed host', { ...direct, dst: toCidr('10.5.99.0/24'), via: toIp('10.99.1.99') }],
    [
      'if it is the blackhole route of -ip-blackhole-route',
      { ...direct, type: 'other', via: null, iface: null },
    ],
    ["if it goes via a host's IPv6 address", { ...direct, ...ipv6, via: toIp('2001:db8::12') }],
    [
      "if it goes through flannel's IPv6 device",
      { ...tunnelled, ...ipv6, via: toIp('fd00:0:0:12::'), iface: 'flannel-v6.1' },
    ],
  ])('%s', (_, route) => expect(isFlannelRoute(route, flannel)).toBe(true));
});

describe('a route is not recognised as flannel’s', () => {
  test.each<[string, ActualRoute]>([
    ['if it has another protocol', { ...direct, protocol: 4 }],
    ["if it is tsflannel's", { ...direct, protocol: 139, metric: 6473 }],
    ['if it has a metric', { ...direct, metric: 100 }],
    ['if it is in another table', { ...direct, table: 77 }],
    ['if it leads to another network', { ...direct, dst: toCidr('10.6.12.0/24') }],
    ['if it leads to a subnet that flannel never assigns', { ...direct, dst: toCidr('10.5.200.0/24') }],
    ['if it leads to only a part of a subnet', { ...direct, dst: toCidr('10.5.12.0/25') }],
    ["if it uses flannel's device with another next hop", { ...tunnelled, dst: toCidr('10.5.200.0/25') }],
    [
      "if it uses flannel's device for another network",
      { ...tunnelled, dst: toCidr('10.6.12.0/24'), via: toIp('10.6.12.0') },
    ],
    ['if it leads to a bridge of this host', { ...direct, via: null, iface: 'br0' }],
    ['if it has several next hops', { ...direct, plain: false }],
  ])('%s', (_, route) => expect(isFlannelRoute(route, flannel)).toBe(false));
});

const vxlan = {
  vni: 1,
  port: 8472,
  local: toIp('10.99.1.11'),
  learning: false,
  gbp: false,
  lower: 2,
  plain: true,
};
const device = link('flannel.1', 9, { kind: 'vxlan', vxlan });

test.each<[boolean, Partial<Link>]>([
  [true, {}],
  [false, { name: 'flannel.2' }],
  [false, { alias: 'mine' }],
  [false, { kind: 'bridge', vxlan: null }],
  [false, { vxlan: { ...vxlan, vni: 2 } }],
  [false, { vxlan: { ...vxlan, port: 4789 } }],
  [false, { vxlan: { ...vxlan, plain: false } }],
])('the check for flannel’s device returns %s for %j', (is, change) => {
  const ours = { name: 'flannel.1', vni: 1, port: 8472 };
  expect(isFlannelDevice({ ...device, ...change }, ours)).toBe(is);
});

describe('the network conflict check', () => {
  const network = toCidr('10.5.0.0/16');
  const conflicts = async (route: ActualRoute, taken?: FlannelNetwork) => {
    const kernel = new FakeKernel();
    kernel.links = [...kernel.links, device];
    kernel.addAddress('flannel.1', toIp('10.5.11.0'), 32);
    return networkConflicts(network, await kernel.read(), [route], taken).conflict;
  };

  test('ignores flannel’s routes on a host that is being migrated', async () => {
    expect(await conflicts(direct, flannel)).toBeNull();
    expect(await conflicts(tunnelled, flannel)).toBeNull();
  });

  test('reports a route that flannel did not create', async () => {
    const foreign = { ...direct, dst: toCidr('10.5.200.0/24') };
    expect((await conflicts(foreign, flannel))?.text).toContain('the route to 10.5.200.0/24');
  });

  test('suggests --adopt-flannel if the route looks like flannel’s', async () => {
    expect((await conflicts(direct))?.fix).toContain('--adopt-flannel');
  });
});

test.each([
  ['own key', 0],
  ['other key', 1],
])('a leftover WireGuard device with the %s causes %i conflicts', async (publicKey, conflicts) => {
  const keyPair = { publicKey: 'own key', privateKey: 'secret' };
  const wireguard = { name: WIREGUARD_DEVICE, mtu: 1_420, port: 51_820, keyPair, peers: [] };
  const actual = {
    ...(await new FakeKernel().read()),
    links: [link(WIREGUARD_DEVICE, 3, { kind: 'wireguard' })],
    wireguard: { publicKey, port: 51_820, peers: [] },
  };
  expect(delta({ ...NOTHING_DESIRED, wireguard }, actual, NODE_ID).conflicts).toHaveLength(conflicts);
});
