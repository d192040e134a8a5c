/** Which address a name in `init --peers` stands for. test/lab/scenarios/first-commands.test.ts has a real host. */
import { expect, test } from 'vitest';
import {
  commonFamily,
  isThisHost,
  onlyAddress,
  type ResolvedPeer,
  requireDistinct,
} from '../../../src/cli/setup/peer-addresses.ts';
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
