import { expect, test } from 'vitest';
import { coveringNetworks } from '../../../../src/diagnose/peers/covered-hosts.ts';
import type { Interfaces } from '../../../../src/lib/net/bridges.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

/** The names of the networks that cover db-1, on a host whose Docker has the network shop on the bridge shop0. */
function covering(bridge: string, { link = bridge, port = 'veth' } = {}): readonly (string | null)[] {
  const device = { alias: null, mac: null, mtu: 1500, up: true, loopback: false };
  const links = [
    { ...device, index: 3, name: bridge, kind: 'bridge', master: null },
    { ...device, index: 4, name: 'port0', kind: port, master: 3 },
  ];
  const address = { iface: bridge, ip: toIp('172.18.0.1'), prefixLength: 16, scope: 'global' };
  const interfaces = { links, addresses: [address as Interfaces['addresses'][number]] };

  const peers = [{ name: 'db-1', ip: toIp('172.18.4.7'), link }];
  return coveringNetworks(peers, interfaces, [{ name: 'shop', device: 'shop0' }]).map(
    ({ network }) => network,
  );
}

test("finds the network that gets a host's packets, and its bridge while Docker is stopped", () => {
  expect(covering('shop0')).toEqual(['shop']);
  expect(covering('br-3f9a12c4d5e6')).toEqual([null]);
});

test('does not blame a network that a longer route overrides, that leads to the LAN, or that is foreign', () => {
  expect(covering('shop0', { link: 'eth1' })).toEqual([]);
  expect(covering('shop0', { port: 'vlan' })).toEqual([]);
  expect(covering('lxcbr0')).toEqual([]);
});
