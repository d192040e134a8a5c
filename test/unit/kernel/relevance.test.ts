import { describe, expect, test } from 'vitest';
import { NOTHING_DESIRED, type Route } from '../../../src/kernel/desired-state.ts';
import { MAIN_TABLE, ROUTE_METRIC } from '../../../src/kernel/ownership.ts';
import { Relevance } from '../../../src/kernel/relevance.ts';
import { toCidr } from '../../../src/net/cidr.ts';
import { toIp } from '../../../src/net/ip.ts';

function networks(...cidrs: readonly string[]): readonly string[] {
  const routes = cidrs.map(
    (dst): Route => ({
      ...{ table: MAIN_TABLE, dst: toCidr(dst), type: 'unicast', via: toIp('192.0.2.1'), iface: 'eth0' },
      ...{ onlink: false, src: null, mtu: null, metric: ROUTE_METRIC },
    }),
  );
  return new Relevance({ ...NOTHING_DESIRED, routes }).networks;
}

describe('the networks of a desired state', () => {
  test('are those that lie in no other, in whatever order they come', () => {
    expect(networks('10.5.1.0/24', '10.5.0.0/16', '10.6.1.0/24', 'fd00:5:1::/64', 'fd00:5::/32')).toEqual([
      '10.5.0.0/16',
      '10.6.1.0/24',
      'fd00:5::/32',
    ]);
  });

  test('lie beside each other where none covers the others', () => {
    const beside = Array.from({ length: 300 }, (_, i) => `10.${i % 100}.${Math.floor(i / 100)}.0/24`);
    expect(networks(...beside, ...beside)).toEqual(beside);
  });
});
