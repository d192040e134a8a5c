import { expect, test } from 'vitest';
import { addressMissing } from '../../../../src/dataplane/interface/interface-watcher.ts';

test('a host without IPv6 is advised an address of its own, but only if the tunnel runs over IPv4', () => {
  const { fix } = addressMissing('eth0', 6, true);
  expect(fix).toMatch(/"ip address add fd[\da-f]{2}(:[\da-f]{4}){2}::1\/64 dev eth0"/);
  expect(addressMissing('eth0', 6, true).fix).not.toBe(fix);
  expect(addressMissing('eth0', 6, false).fix).not.toContain('ip address add');
});
