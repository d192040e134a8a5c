import { expect, test } from 'vitest';
import { addressHint } from '../../../../src/agent/membership/join-hint.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

function hintFor(...hosts: readonly string[]): string | null {
  const addresses = [{ iface: 'eth0', ip: toIp('10.0.0.12'), prefixLength: 24, scope: 'global' as const }];
  return addressHint(
    hosts.map((host) => ({ host, port: 6473 })),
    { links: [], addresses },
  );
}

test('join suggests the public address for a private one in another subnet', () => {
  expect(hintFor('172.31.0.10')).toContain('172.31.0.10 is a private address');
});

test.each([
  ['a neighbour', ['10.0.0.99']],
  ['a neighbour among other addresses', ['172.31.0.10', '10.0.0.99']],
  ['a public address', ['203.0.113.7']],
  ['a DNS name', ['db-1.example']],
])('join suggests no other address for %s', (_, hosts) => {
  expect(hintFor(...hosts)).toBeNull();
});
