import { describe, expect, test } from 'vitest';
import { RouteOverrides } from '../../../../src/dataplane/kernel/route-overrides.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { foreignRoute, installed, route, unreachable } from '../../../support/samples/kernel.ts';

const A = toCidr('10.5.2.0/24');
const B = toCidr('10.5.3.0/24');

function asked(): RouteOverrides {
  const overrides = new RouteOverrides();
  overrides.setDesired([route(A), route(B), unreachable()]);
  expect(overrides.take(10)).toEqual([A, B]);
  return overrides;
}

describe("the detection of a foreign route that overrides tsflannel's", () => {
  test.each([
    ['ours', installed(route(A)), false],
    ['handles a foreign route with a better metric', foreignRoute(A), true],
    ['handles a more specific foreign route', foreignRoute('10.5.2.0/25'), true],
    ["handles a wider route that applies because tsflannel's is missing", foreignRoute('10.0.0.0/8'), false],
    [
      'handles a wider route in another table, selected by a policy rule',
      foreignRoute('0.0.0.0/0', { table: 51820 }),
      true,
    ],
  ])('%s', (_, used, isOverride) => {
    const overrides = asked();
    overrides.record(A, used, true);
    expect([...overrides.found]).toEqual(isOverride ? [[A, used]] : []);
    overrides.record(A, installed(route(A)), true);
    expect([...overrides.found]).toEqual([]);
  });

  test("blames a foreign route if a destination is unreachable although tsflannel's route exists", () => {
    const overrides = asked();
    overrides.record(A, null, true);
    overrides.record(B, null, false);
    expect([...overrides.found]).toEqual([[A, null]]);
  });
});

describe('route lookups in the kernel', () => {
  test('cover each destination once, then those affected by events, then a few in rotation', () => {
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

  test('skip destinations that are no longer desired', () => {
    const overrides = asked();
    overrides.record(A, foreignRoute(A), true);
    overrides.suspectAll();
    overrides.setDesired([route(B)]);
    expect([[...overrides.found], overrides.take(10)]).toEqual([[], [B]]);
    overrides.record(A, foreignRoute(A), true);
    expect([...overrides.found]).toEqual([]);
  });
});
