/** What the kernel's DNS table has to change while names come and go. */
import { expect, test } from 'vitest';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { tableChanges } from '../../../src/linux/firewall/nft/nft-changes.ts';
import type { Table } from '../../../src/linux/firewall/nft/nft-description.ts';
import { type NameLengths, namesTables } from '../../../src/services/dns/intercept/ruleset.ts';

function tablesOfOneAgent(): (...names: readonly string[]) => Table {
  const lengths: NameLengths = new Map();
  const host = {
    subnets: [toCidr('10.5.1.0/24')],
    networks: [],
    takesAll: false,
    dnsServers: [],
    nonMembers: [],
    heldOn: [],
    addressesOn: () => [],
  };
  return (...names) =>
    namesTables({ ...host, names: [new Map(names.map((name) => [name, 'held']))] }, lengths)(4, 'rewrite');
}

function verbs(before: Table, after: Table): readonly string[] {
  const commands = tableChanges('tsflannel-names', before, after) ?? ['replace table'];
  return [...new Set(commands.map((command) => command.split(' ', 2).join(' ')))];
}

test('the first name of a length appends a rule, and later ones change only elements', () => {
  const tableWith = tablesOfOneAgent();
  const start = tableWith('db');
  const first = tableWith('db', 'job-1');
  const between = tableWith('db');
  const second = tableWith('db', 'job-2');

  expect(verbs(start, first)).toEqual(['add rule', 'add element']);
  expect(verbs(first, between)).toEqual(['delete element']);
  expect(verbs(between, second)).toEqual(['add element']);
});

test('rules stay for at most 96 lengths that no name has', () => {
  const tableWith = tablesOfOneAgent();
  const rulesOf = ({ chains }: Table): number => chains.flatMap(({ rules }) => rules).length;
  const nameOf = (length: number): string => 'x'.repeat(length).replace(/(x{50})x(?=x)/g, '$1.');
  const base = rulesOf(tableWith());

  const added = Array.from({ length: 200 }, (_, at) => rulesOf(tableWith(nameOf(at + 1))) - base);
  expect(Math.max(...added)).toBe(96 + 1);
});
