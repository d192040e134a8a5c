import { describe, expect, test } from 'vitest';
import type { Route } from '../../../src/kernel/desired-state.ts';
import type { ActualRoute } from '../../../src/kernel/kernel.ts';
import { RouteOverrides } from '../../../src/kernel/route-overrides.ts';
import { toCidr } from '../../../src/net/cidr.ts';
import { toIp } from '../../../src/net/ip.ts';

function ours(dst: string): Route {
  return {
    ...{ table: 254, dst: toCidr(dst), type: 'unicast', via: toIp('10.99.1.12'), iface: 'eth0' },
    ...{ onlink: false, src: null, mtu: null, metric: 6473 },
  };
}

function used(dst: string, is: Partial<ActualRoute> = {}): ActualRoute {
  return { ...ours(dst), protocol: 4, metric: 100, plain: true, ...is };
}

const A = toCidr('10.5.2.0/24');
const B = toCidr('10.5.3.0/24');

function asked(): RouteOverrides {
  const overrides = new RouteOverrides();
  overrides.setDesired([
    ours(A),
    ours(B),
    { ...ours('10.5.0.0/16'), type: 'unreachable', via: null, iface: null },
  ]);
  expect(overrides.take(10)).toEqual([A, B]);
  return overrides;
}

describe('a foreign route in place of ours', () => {
  test.each([
    ['ours', used(A, { protocol: 139, metric: 6473 }), false],
    ['somebody else’s with a better metric', used(A), true],
    ['somebody else’s to a part of it', used('10.5.2.0/25'), true],
    ['a wider one, for ours is missing', used('10.0.0.0/8'), false],
    ['a wider one of another table, by a rule', used('0.0.0.0/0', { table: 51820 }), true],
  ])('%s', (_, route, rival) => {
    const overrides = asked();
    overrides.record(A, route, true);
    expect([...overrides.found]).toEqual(rival ? [[A, route]] : []);
    overrides.record(A, used(A, { protocol: 139, metric: 6473 }), true);
    expect([...overrides.found]).toEqual([]);
  });

  test('packets that go nowhere although our route is there are dropped by a foreign one', () => {
    const overrides = asked();
    overrides.record(A, null, true);
    overrides.record(B, null, false);
    expect([...overrides.found]).toEqual([[A, null]]);
  });
});

describe('the kernel is asked about', () => {
  test('each destination once, then what an event makes doubtful, then some in turn', () => {
    const overrides = asked();
    expect(overrides.take(10)).toEqual([]);
    overrides.suspect(toCidr('10.5.3.7/32'));
    overrides.suspect(toCidr('10.0.0.0/8'));
    overrides.suspect(toCidr('192.0.2.0/24'));
    expect(overrides.take(10)).toEqual([B]);
    for (const dst of [A, B, A]) {
      overrides.suspectSome(1);
      expect(overrides.take(10)).toEqual([dst]);
    }
    overrides.suspectAll();
    expect([overrides.take(1), overrides.take(10)]).toEqual([[A], [B]]);
  });

  test('nothing that is no longer desired', () => {
    const overrides = asked();
    overrides.record(A, used(A), true);
    overrides.suspectAll();
    overrides.setDesired([ours(B)]);
    expect([[...overrides.found], overrides.take(10)]).toEqual([[], [B]]);
    overrides.record(A, used(A), true);
    expect([...overrides.found]).toEqual([]);
  });
});
