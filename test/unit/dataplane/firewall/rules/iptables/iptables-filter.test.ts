import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import {
  type FilterFound,
  type FilterWanted,
  NOTHING_MISSING,
  repair,
  restoreFound,
  updateFound,
} from '../../../../../../src/dataplane/firewall/rules/iptables/iptables-filter.ts';
import type { RoutingRules } from '../../../../../../src/dataplane/firewall/rules/iptables/routing-filter.ts';
import {
  type ChainTable,
  NO_CHAINS,
  parseTables,
} from '../../../../../../src/linux/firewall/iptables/iptables-text.ts';
import { hasDockerRules } from '../../../../../../src/linux/firewall/iptables/iptables-variant.ts';
import { restore, save, type Table } from '../../../../../support/fakes/iptables-restore-model.ts';

const parseFilterTable = (saved: string): ChainTable => parseTables(saved).get('filter') ?? NO_CHAINS;

const RULES = [
  '-A TSFLANNEL-FORWARD -s 10.5.0.0/16 -d 10.5.1.0/24 -j ACCEPT',
  '-A TSFLANNEL-FORWARD -j RETURN',
];
const OURS = { policy: '-', rules: RULES };
const ACCEPTS = { rules: RULES, routing: null };
const ROUTING = {
  routing: ['-A TSFLANNEL-ROUTING -i eth+ -j TSFLANNEL-FROM-LAN'],
  fromLan: ['-A TSFLANNEL-FROM-LAN -o eth+ -j DROP'],
};
const FILTERED = { rules: RULES, routing: ROUTING };
const NOTHING = { rules: null, routing: null };

const empty = (policy = 'ACCEPT'): Table => ({
  INPUT: { policy: 'ACCEPT', rules: [] },
  FORWARD: { policy, rules: [] },
  OUTPUT: { policy: 'ACCEPT', rules: [] },
});
const docker: Table = {
  ...empty('DROP'),
  FORWARD: { policy: 'DROP', rules: ['-A FORWARD -j DOCKER-USER', '-A FORWARD -o docker0 -j DOCKER'] },
  DOCKER: { policy: '-', rules: [] },
  'DOCKER-USER': {
    policy: '-',
    rules: ['-A DOCKER-USER -s 203.0.113.0/24 -j DROP', '-A DOCKER-USER -j RETURN'],
  },
};
const parse = (table: Table): ChainTable => parseFilterTable(save(table));

test('policies and rules are parsed from iptables-save, ignoring its other output', () => {
  const table = parseFilterTable(
    '# Warning: iptables-legacy tables present\n*filter\n:FORWARD DROP [7:420]\n:X - [0:0]\n-A X -j RETURN\nCOMMIT\n',
  );
  expect([...table]).toEqual([
    ['FORWARD', { policy: 'DROP', rules: [] }],
    ['X', { policy: '-', rules: ['-A X -j RETURN'] }],
  ]);
  expect(parseFilterTable('').size).toBe(0);
});

describe('the iptables filter table update is correct', () => {
  test('on a host without Docker that had forwarding disabled', () => {
    expect(repair(parse(empty()), FILTERED)).toEqual([
      ':TSFLANNEL-FORWARD - [0:0]',
      ...RULES,
      '-N DOCKER-USER',
      '-I DOCKER-USER 1 -j TSFLANNEL-FORWARD',
      '-I FORWARD 1 -j DOCKER-USER',
      ':TSFLANNEL-FROM-LAN - [0:0]',
      ...ROUTING.fromLan,
      ':TSFLANNEL-ROUTING - [0:0]',
      ...ROUTING.routing,
      '-A FORWARD -j TSFLANNEL-ROUTING',
    ]);
  });

  test('when the table was never used', () => {
    expect(repair(parseFilterTable(''), ACCEPTS)).toContain('-N DOCKER-USER');
  });

  test("on a Docker host, where tsflannel's jump goes ahead of the user's rules", () => {
    expect(repair(parse(docker), ACCEPTS)).toEqual([
      ':TSFLANNEL-FORWARD - [0:0]',
      ...RULES,
      '-I DOCKER-USER 1 -j TSFLANNEL-FORWARD',
    ]);
  });

  test("when only one rule of tsflannel's chain differs", () => {
    const right = restore(docker, repair(parse(docker), ACCEPTS));
    const wrong = { ...right, 'TSFLANNEL-FORWARD': { policy: '-', rules: [...RULES].reverse() } };
    expect(repair(parse(wrong), ACCEPTS)).toEqual([':TSFLANNEL-FORWARD - [0:0]', ...RULES]);
  });

  test("when tsflannel's jump is no longer first, or is duplicated", () => {
    const jump = '-A DOCKER-USER -j TSFLANNEL-FORWARD';
    const moved = {
      ...docker,
      'TSFLANNEL-FORWARD': OURS,
      'DOCKER-USER': { policy: '-', rules: [jump, '-A DOCKER-USER -j RETURN', jump] },
    };
    expect(repair(parse(moved), ACCEPTS)).toEqual([
      '-D DOCKER-USER -j TSFLANNEL-FORWARD',
      '-D DOCKER-USER -j TSFLANNEL-FORWARD',
      '-I DOCKER-USER 1 -j TSFLANNEL-FORWARD',
    ]);
  });

  test('when the accept rules are no longer needed', () => {
    const right = restore(docker, repair(parse(docker), ACCEPTS));
    expect(restore(right, repair(parse(right), NOTHING))).toEqual(docker);
    expect(repair(parse(docker), NOTHING)).toEqual([]);
  });
});

describe('a duplicate jump to DOCKER-USER, from a race with Docker,', () => {
  const [own, jump, engine] = ['-s 203.0.113.9/32 -j DROP', '-j DOCKER-USER', '-o docker0 -j DOCKER'];
  const forward = (...rules: string[]) => ({
    policy: 'DROP',
    rules: rules.map((rule) => `-A FORWARD ${rule}`),
  });

  test.each([
    ['next to the first jump', forward(own, jump, jump, engine)],
    ["behind Docker's rules", forward(own, jump, engine, jump)],
  ])('is removed by the next repair and at teardown: %s', (_, chain) => {
    const table = { ...docker, FORWARD: chain };
    for (const lines of [repair(parse(table), ACCEPTS), restoreFound(parse(table), NOTHING_MISSING, null)])
      expect(restore(table, lines)['FORWARD']).toEqual(forward(own, jump, engine));
  });
});

describe('a FORWARD policy of DROP', () => {
  const SET_BY_US = { ...NOTHING_MISSING, forwardPolicyAccept: true };

  test('that an earlier version has set is replaced by the routing filter in one transaction', () => {
    expect(repair(parse(empty('DROP')), FILTERED, SET_BY_US).slice(-2)).toEqual([
      '-A FORWARD -j TSFLANNEL-ROUTING',
      '-P FORWARD ACCEPT',
    ]);
  });

  test("no longer counts as tsflannel's once it was changed externally", () => {
    const later = updateFound(parse(empty()), NOTHING, SET_BY_US);
    expect(repair(parse(empty('DROP')), NOTHING, later)).toEqual([]);
  });

  test('is kept if an administrator set it', () => {
    expect(applied(empty('DROP'), FILTERED).table['FORWARD']?.policy).toBe('DROP');
  });
});

describe('the teardown of the iptables filter table', () => {
  test('removes everything that tsflannel added, on a host without Docker', () => {
    const { table, found } = applied(empty(), FILTERED);
    expect(found).toEqual({ dockerUserMissing: true, userJumpMissing: true, forwardPolicyAccept: false });
    expect(removed(table, found, null)).toEqual(empty());
  });

  test('keeps whatever Docker has started to use since', () => {
    const { table, found } = applied(empty(), FILTERED);
    const taken = restore(table, [
      '-N DOCKER',
      '-A FORWARD -o docker0 -j DOCKER',
      '-A DOCKER-USER -j RETURN',
    ]);
    expect(hasDockerRules(parse(taken))).toBe(true);
    expect(removed(taken, found, ROUTING)).toMatchObject({
      FORWARD: {
        rules: [
          '-A FORWARD -j DOCKER-USER',
          '-A FORWARD -o docker0 -j DOCKER',
          '-A FORWARD -j TSFLANNEL-ROUTING',
        ],
      },
      'DOCKER-USER': { rules: ['-A DOCKER-USER -j RETURN'] },
    });
  });

  test('keeps DOCKER-USER if it contains foreign rules or another chain jumps to it', () => {
    const { table, found } = applied(empty(), ACCEPTS);
    const used = restore(table, ['-A DOCKER-USER -j DROP']);
    expect(restoreFound(parse(used), found, null)).not.toContain('-X DOCKER-USER');
    const jumped = restore(table, ['-A INPUT -i eth1 -j DOCKER-USER']);
    expect(restoreFound(parse(jumped), found, null)).not.toContain('-X DOCKER-USER');
  });

  test('keeps the policy of a host that already had forwarding enabled', () => {
    const { table, found } = applied(empty('DROP'), FILTERED);
    expect(removed(table, found, null)).toEqual(empty('DROP'));
  });

  test('removes what remains after an external flush', () => {
    const { table, found } = applied(empty(), FILTERED);
    const flushed = restore(
      table,
      Object.keys(table).map((name) => `-F ${name}`),
    );
    expect(removed(flushed, found, null)).toEqual(empty());
    expect(restoreFound(parseFilterTable(''), found, null)).toEqual([]);
  });
});

describe('with arbitrary foreign rules', () => {
  const chainNames = ['FORWARD', 'DOCKER-USER', 'OTHER', 'TSFLANNEL-FORWARD'] as const;
  const target = fc.constantFrom('ACCEPT', 'DROP', 'RETURN', 'DOCKER-USER', 'OTHER', 'TSFLANNEL-FORWARD');
  const tables = fc.record({
    policy: fc.constantFrom('ACCEPT', 'DROP'),
    dockerUser: fc.boolean(),
    engine: fc.boolean(),
    rules: fc.array(fc.tuple(fc.constantFrom(...chainNames), fc.nat(9), target), { maxLength: 12 }),
  });

  /** Tables with foreign rules only: no rule refers to our chain, and every jump leads to a chain that exists. */
  const foreign = tables.map(({ policy, dockerUser, engine, rules }): Table => {
    const names = ['OTHER', ...(dockerUser ? ['DOCKER-USER'] : []), ...(engine ? ['DOCKER'] : [])];
    const has = (name: string): boolean => name === 'FORWARD' || names.includes(name);
    const own = (chain: string): readonly string[] =>
      rules
        .filter(([on, , to]) => on === chain && (/^[A-Z]+$/.test(to) ? to !== 'OTHER' : has(to)) && to !== on)
        .map(([, n, to]) =>
          n === 0 ? `-A ${chain} -j ${to}` : `-A ${chain} -s 198.51.100.${n}/32 -j ${to}`,
        );
    return {
      ...empty(policy),
      FORWARD: { policy, rules: own('FORWARD') },
      ...Object.fromEntries(names.map((name) => [name, { policy: '-', rules: own(name) }])),
    };
  });
  const wanted = fc.record({
    rules: fc.constantFrom(null, RULES),
    routing: fc.constantFrom(ROUTING, null),
  });

  test('one repair converges, and teardown restores the original table', async () => {
    await fc.assert(
      fc.property(foreign, wanted, (before, want) => {
        const { table, found } = applied(before, want);
        expect(repair(parse(table), want)).toEqual([]);
        const after = removed(table, found, null);
        // Where Docker has chains, DOCKER-USER and the jump to it stay.
        if (!hasDockerRules(parse(before))) expect(after).toEqual(before);
        for (const [name, { rules }] of Object.entries(before))
          expect(after[name]?.rules.filter((rule) => rule !== '-A FORWARD -j DOCKER-USER')).toEqual(
            rules.filter((rule) => rule !== '-A FORWARD -j DOCKER-USER'),
          );
      }),
    );
  });
});

/** The table after one repair, and the record of what was found. */
function applied(before: Table, wanted: FilterWanted) {
  const found = updateFound(parse(before), wanted, NOTHING_MISSING);
  return { table: restore(before, repair(parse(before), wanted)), found };
}

/** The table after our rules were removed. */
function removed(table: Table, found: FilterFound, routing: RoutingRules | null): Table {
  return restore(table, restoreFound(parse(table), found, routing));
}
