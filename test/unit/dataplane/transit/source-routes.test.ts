import { expect, test } from 'vitest';
import {
  filteredSourceProblems,
  SourceRouteCache,
  sourceRoutes,
} from '../../../../src/dataplane/transit/source-routes.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import type { ActualRule } from '../../../../src/linux/kernel.ts';
import { MAIN_TABLE } from '../../../../src/linux/ownership.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { address, foreignRoute, foreignRule } from '../../../support/samples/kernel.ts';

const addresses = [
  address('eth0', '10.99.1.11'),
  address('eth1', '203.0.113.42'),
  address('eth1', '203.0.113.43'),
  address('flannel.1', '10.5.1.0'),
  address('docker0', '10.5.1.1'),
];

function from(source: string, table: number, more: Partial<ActualRule> = {}): ActualRule {
  return foreignRule(100, table, { from: toCidr(source), plain: false, ...more });
}

test('each address takes the table of its first rule, and each table has one mark', () => {
  const rules = [
    from('203.0.113.42/32', MAIN_TABLE, { action: 'other' }),
    from('203.0.113.32/28', 100),
    from('0.0.0.0/1', 101, { iif: 'lo' }),
    from('203.0.113.42/32', 102),
  ];
  expect(sourceRoutes({ addresses, rules })).toEqual([
    { iface: 'eth0', address: '10.99.1.11', table: 101, mark: 0x0200_1000 },
    { iface: 'eth1', address: '203.0.113.42', table: 100, mark: 0x0200_1001 },
    { iface: 'eth1', address: '203.0.113.43', table: 100, mark: 0x0200_1001 },
  ]);
});

test.each<Partial<ActualRule>>([
  { to: toCidr('192.168.0.0/16') },
  { mark: 1, mask: 1 },
  { iif: 'eth2' },
  { isInverted: true },
  { hasOtherSelectors: true },
  { action: 'drop' },
  { table: MAIN_TABLE },
])('a rule with %o is not followed', (more) => {
  expect(sourceRoutes({ addresses, rules: [from('203.0.113.42/32', 100, more)] })).toEqual([]);
});

test.each([
  [{ 'all/rp_filter': '1' }, ['eth1']],
  [{ 'eth1/rp_filter': '1' }, ['eth1']],
  [{ 'all/rp_filter': '1', 'eth1/rp_filter': '2' }, []],
  [{ 'all/rp_filter': '1', 'eth1/src_valid_mark': '1' }, []],
  [{}, []],
])('with %o, the reverse path filter is named for %o', async (settings: Record<string, string>, named) => {
  const kernel = new FakeKernel();
  kernel.addRoute(foreignRoute('0.0.0.0/0'));
  const read = async (key: string): Promise<string> => settings[key.replace('net/ipv4/conf/', '')] ?? '0';
  const routes = sourceRoutes({
    addresses,
    rules: [from('10.99.1.11/32', 100), from('203.0.113.32/28', 101)],
  });
  const problems = await filteredSourceProblems(routes, kernel, { read, write: () => Promise.reject() });
  expect(problems.map(({ fix }) => /conf\/(\w+)\/src_valid_mark=1/.exec(fix)?.[1])).toEqual(named);
});

test('only an entry reads the kernel, and only after an event that matters', async () => {
  const kernel = new FakeKernel();
  const cache = new SourceRouteCache(kernel);
  await cache.update(false);
  expect([cache.noteEvent({ kind: 'rule' }), kernel.reads]).toEqual([false, 0]);
  await cache.update(true);
  expect(cache.noteEvent({ kind: 'address', iface: 'eth1' })).toBe(false);
  await cache.update(true);
  expect(kernel.reads).toBe(1);

  kernel.rules = [from('10.99.1.11/32', 100)];
  expect(cache.noteEvent({ kind: 'rule' })).toBe(true);
  kernel.failNext('read');
  await expect(cache.update(true)).rejects.toThrow('planted');
  await cache.update(true);
  expect(cache.current).toMatchObject([{ table: 100 }]);
  expect(cache.noteEvent({ kind: 'address', iface: 'eth1' })).toBe(true);
});
