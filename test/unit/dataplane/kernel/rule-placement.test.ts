import { describe, expect, test } from 'vitest';
import { placeRules } from '../../../../src/dataplane/kernel/rule-placement.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { NOTHING_DESIRED, type Rule, TRANSIT_DEVICE } from '../../../../src/linux/desired-state.ts';
import type { ActualRule } from '../../../../src/linux/kernel.ts';
import { isOurRule, LOCAL_TABLE, MAIN_TABLE } from '../../../../src/linux/ownership.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { foreignRule, opsTo } from '../../../support/samples/kernel.ts';

const REPLIES = 0x0200_0001;
const ANY = { family: 4, to: null, mark: 0, mask: 0 } as const;
const NETWORK: Rule = {
  ...ANY,
  priority: 66,
  to: toCidr('10.5.0.0/16'),
  table: MAIN_TABLE,
  onlyBesideForeign: true,
};
const WITH_PORTS: readonly Rule[] = [
  { ...ANY, priority: 62, iif: TRANSIT_DEVICE, table: MAIN_TABLE },
  { ...ANY, priority: 63, mark: REPLIES, mask: 0xffff_ffff, table: REPLIES },
  NETWORK,
];
const LAST = '32763, 32764, 32765';
const CILIUM = [foreignRule(9, 2004, { mark: 0x200, mask: 0xf00 }), foreignRule(100, LOCAL_TABLE)];

function dropTo(range: string): ActualRule {
  return foreignRule(1000, 0, { action: 'drop', to: toCidr(range) });
}

/** Our priorities, with `local` after those of lookups in the local table. */
function placed(desired: readonly Rule[], rules: readonly ActualRule[], isLocalMoved = false): string {
  return placeRules(
    { rules: desired, addresses: [] },
    { rules, addresses: [], withoutFirstRule: isLocalMoved ? [4] : [] },
  )
    .map(({ priority, table }) => (table === LOCAL_TABLE ? `${priority} local` : `${priority}`))
    .join(', ');
}

describe('with the local rule at priority 0', () => {
  test.each([
    ['no foreign rule', [], '', '32764, 32765'],
    ['a rule of the other family', [foreignRule(20, 100, { family: 6 })], '', '32764, 32765'],
    ['a VPN at a priority of its own', [foreignRule(5270, 52)], '5269', '5267, 5268, 5269'],
    ['a lookup in the main table', [foreignRule(60, MAIN_TABLE)], '32765', '58, 59, 32765'],
    ['that lookup for another mark', [foreignRule(60, MAIN_TABLE, { mark: 8, mask: 8 })], '32765', LAST],
    [
      'a rule for another network',
      [foreignRule(50, 100, { to: toCidr('10.9.0.0/16') })],
      '32765',
      '48, 49, 32765',
    ],
    ['a rule that drops', [foreignRule(50, 0, { action: 'drop' })], '32765', LAST],
    ['a block of a subnet', [dropTo('10.5.2.0/24')], '32765', LAST],
    ['a block of the network', [dropTo('10.5.0.0/16')], '32765', LAST],
    ['a block of a wider range', [dropTo('10.0.0.0/8')], '999', '997, 998, 999'],
    ['an inverted block', [{ ...dropTo('10.5.2.0/24'), isInverted: true as const }], '999', '997, 998, 999'],
    ['a rule that leaves no room', [foreignRule(12, 100), foreignRule(40, 101)], '39', '37, 38, 39'],
    ['a taken priority', [foreignRule(99, MAIN_TABLE), foreignRule(100, 101)], '98', '96, 97, 98'],
    ['a second local rule', [foreignRule(100, LOCAL_TABLE)], '32765', LAST],
  ])('and %s, ours go ahead only as far as needed', (_, foreign, withoutPorts, withPorts) => {
    expect([placed([NETWORK], foreign), placed(WITH_PORTS, foreign)]).toEqual([withoutPorts, withPorts]);
  });
});

test('a race with a program that always moves its rule to the front ends with that rule first', () => {
  let theirs = foreignRule(5270, 100);
  const ourFirst = (): number => Number.parseInt(placed(WITH_PORTS, [theirs]), 10);
  for (let moves = 0; moves < 5270 && ourFirst() <= theirs.priority; moves++)
    theirs = foreignRule(ourFirst() - 1, 100);
  expect([theirs.priority, ourFirst()]).toEqual([10, 32_763]);
});

describe('with the local rule moved', () => {
  test('ours follow it, and leave room for rules without a priority', () => {
    expect(placed(WITH_PORTS, CILIUM, true)).toBe(LAST);
  });

  test('ours fit between it and the next foreign rule', () => {
    expect(placed(WITH_PORTS, [...CILIUM, foreignRule(110, 10)], true)).toBe('107, 108, 109');
  });

  test("tsflannel's rules that must precede it get local lookups of their own", () => {
    expect(placed([NETWORK], [foreignRule(5270, 52), foreignRule(32_765, LOCAL_TABLE)], true)).toBe(
      '5268 local, 5269',
    );
    expect(placed(WITH_PORTS, [...CILIUM, foreignRule(102, 10)], true)).toBe(
      '97 local, 97 local, 98, 99, 101',
    );
  });

  test('ours precede a lookup in the main table that comes before it', () => {
    expect(placed([NETWORK], [...CILIUM, foreignRule(50, MAIN_TABLE)], true)).toBe('48 local, 49');
    expect(placed([NETWORK], [...CILIUM, foreignRule(109, MAIN_TABLE)], true)).toBe('32765');
  });

  test('ours do not follow it behind a rule that drops', () => {
    const dropping = (priority: number): ActualRule => foreignRule(priority, 0, { action: 'drop' });
    expect(placed([NETWORK], [...CILIUM, dropping(150)], true)).toBe('149');
    expect(placed([NETWORK], [...CILIUM, dropping(50)], true)).toBe('32765');
  });

  test('a local rule for only some packets does not count', () => {
    const partial = foreignRule(10, LOCAL_TABLE, { iif: 'lo', plain: false });
    expect(placed([NETWORK], [partial], true)).toBe('32764 local, 32765');
  });
});

test.each([
  ['ahead', [], [foreignRule(63, 100)]],
  ['back by one', [foreignRule(62, 100)], [foreignRule(63, 100)]],
  ['behind a moved local rule', [foreignRule(5270, 52)], CILIUM],
])('while our rules move %s, the first of each kind keep their order', async (_, before, after) => {
  const kernel = new FakeKernel();
  const desired = {
    ...NOTHING_DESIRED,
    rules: WITH_PORTS.map((rule) => ({ ...rule, onlyBesideForeign: false })),
  };
  kernel.rules = before;
  await kernel.apply(await opsTo(desired, kernel));
  kernel.rules = [...kernel.rules.filter(isOurRule), ...after];
  kernel.withoutFirstRule = after === CILIUM ? [4] : [];
  const kindOf = ({ iif, mark, to }: Rule): string => `${iif} ${mark} ${to}`;
  const ops = await opsTo(desired, kernel);
  expect(ops.length).toBeGreaterThan(0);
  for (const op of ops) {
    await kernel.apply([op]);
    const inOrder = kernel.rules.filter(isOurRule).sort((a, b) => a.priority - b.priority);
    expect([...new Set(inOrder.map(kindOf))]).toEqual(WITH_PORTS.map(kindOf));
  }
  expect(kernel.rules.filter(isOurRule)).toHaveLength(WITH_PORTS.length);
});
