/** Which address a name in `init --peers` stands for. test/lab/scenarios/init-host-names.long.test.ts has a real host. */
import { expect, test } from 'vitest';
import {
  commonFamily,
  interfaceForName,
  isThisHost,
  onlyAddress,
  type ResolvedPeer,
  requireDistinct,
  unlistedHostWarning,
} from '../../../src/cli/setup/peer-addresses.ts';
import type { InterfaceSelection } from '../../../src/dataplane/interface/interface-selection.ts';
import { toIp } from '../../../src/lib/net/ip.ts';

const named = (name: string, ...ips: readonly string[]): ResolvedPeer => ({ name, ips: ips.map(toIp) });

test.each([
  [named('a.example', '127.0.1.1'), true],
  [named('a', '10.0.0.1', '172.17.0.1'), true],
  [named('A'), true],
  [named('b'), false],
  [named('pool', '10.0.0.1', '10.0.0.2'), false],
])('%j is this host: %s', (peer, expected) => {
  expect(isThisHost(peer, { names: ['a'], ips: ['10.0.0.1', '172.17.0.1'].map(toIp) })).toBe(expected);
});

test('a dual-stack name takes the family that all hosts have', () => {
  const both = named('b', '10.0.0.2', 'fd00::2', 'fe80::2');
  expect(onlyAddress(both, commonFamily([both], 4))).toBe('10.0.0.2');
  expect(onlyAddress(both, commonFamily([both, named('c', 'fd00::3')], 4))).toBe('fd00::2');
});

test.each([
  [named('b'), 'cannot resolve b'],
  [named('b', '0.0.0.0', '::'), 'cannot resolve b'],
  [named('b', '10.0.0.2', '10.0.1.2'), 'b has several addresses: 10.0.0.2, 10.0.1.2'],
])('rejects %j', (peer, text) => {
  expect(() => onlyAddress(peer, 4)).toThrow(text);
});

test('a name may not repeat a host, but an address may', () => {
  const address = { name: null, ip: toIp('10.0.0.1') };
  expect(() => requireDistinct([address, { ...address, name: 'b' }])).toThrow(
    'b and 10.0.0.1 are the same host',
  );
  expect(() => requireDistinct([address, { ...address }])).not.toThrow();
});

const on = (iface: string, uplinks: readonly string[] = []): InterfaceSelection => ({
  host: { iface, index: 2, address: null, address6: null, mtu: 1500, uplinks },
  publicIp: null,
  publicIpv6: null,
});

test.each([
  ['all routes lead into a VPN', on('eth0'), ['vpn0', 'vpn0'], 'vpn0'],
  ['one host is on its LAN', on('eth0'), ['vpn0', 'eth0'], 'eth0'],
  ['no host has a route', on('eth0'), [], 'eth0'],
  ['its address is on lo', on('lo', ['eth0']), ['eth0'], 'lo'],
])("the interface for this host's name if %s", (_, ofName, routes, expected) => {
  const toOthers = routes.map((iface) => on(iface));
  expect(interfaceForName(ofName, toOthers).host.iface).toBe(expected);
});

test.each([
  [['203.0.113.1', '203.0.113.2'], true],
  [['10.0.0.1', '10.0.0.2'], false],
  [['192.168.0.1', '192.168.0.2'], false],
  [[], false],
])('--peers %j gets a warning about 1:1 NAT: %s', (ips, expected) => {
  const peers = ips.map((ip) => ({ ip: toIp(ip) }));
  const warning = unlistedHostWarning(peers, { publicIp: '10.0.0.1', publicIpv6: null }, ['192.168.0.1']);
  expect(warning?.includes('1:1 NAT') ?? false).toBe(expected);
});
