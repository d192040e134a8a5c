import { expect, test } from 'vitest';
import { toIp } from '../../../src/lib/net/ip.ts';
import { readAllResolvers } from '../../../src/runtime/containers/resolver-settings.ts';
import {
  NO_HISTORY,
  resolversOf,
  withObservation,
} from '../../../src/services/dns/upstream/resolver-history.ts';

const ROUTER = toIp('192.168.1.1');
const VPN = toIp('100.100.100.100');
const OLD = { id: 'old', pid: 7 };
const NEW = { id: 'new', pid: 8 };
const BEFORE = withObservation(NO_HISTORY, [ROUTER], [OLD]);
const AFTER = withObservation(BEFORE, [VPN], [OLD]);

test.each([
  ['stays while a container of its time runs', [OLD, NEW], [VPN, ROUTER]],
  ['stays while that container cannot be inspected', [{ ...OLD, pid: 0 }], [VPN, ROUTER]],
  ['stays while the containers are not known', null, [VPN, ROUTER]],
  ['goes when that container has restarted', [{ ...OLD, pid: 9 }], [VPN]],
  ['goes when only later containers run', [NEW], [VPN]],
])('a DNS server that the host has dropped %s', (_, running, expected) => {
  expect(resolversOf(withObservation(AFTER, [VPN], running), null)).toEqual(expected);
});

test('a former DNS server is not permitted for the sake of a container that is not confined', () => {
  expect(resolversOf(withObservation(AFTER, [VPN], [OLD, NEW]), [NEW])).toEqual([VPN]);
});

test('a container that Docker lists only after the change keeps the earlier DNS server', () => {
  const meanwhile = withObservation(BEFORE, [VPN], null);
  expect(resolversOf(withObservation(meanwhile, [VPN], [NEW]), [NEW])).toEqual([VPN, ROUTER]);
});

test("dockerd's option --dns counts in each spelling", () => {
  const line = 'dockerd --dns 192.0.2.1 --dns-search 192.0.2.9 --dns=192.0.2.2,192.0.2.3 --dns';
  expect(readAllResolvers('/', line.split(' ')).slice(-3)).toEqual(['192.0.2.1', '192.0.2.2', '192.0.2.3']);
});
