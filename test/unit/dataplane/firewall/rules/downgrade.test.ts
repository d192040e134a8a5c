/** The manual's step for a downgrade, run with shell functions in place of the firewall tools. */
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { ROUTING_CHAIN } from '../../../../../src/dataplane/firewall/rules/iptables/routing-filter.ts';
import { ROUTING_TABLE } from '../../../../../src/dataplane/firewall/rules/routing-table.ts';

const page = readFileSync(new URL('../../../../../docs/reference/versions.md', import.meta.url), 'utf8');
const step = /```sh routing-table\n(.*?)```/s.exec(page)?.[1] ?? '';

test.each([
  ['iptables', 'ip6tables', 'ip'],
  ['ip6tables', 'iptables', 'ip6'],
])('the routing table is deleted where %s has the chain, not where %s lacks it', (has, lacks, family) => {
  const tools = [
    `${has}() { [ "$*" = "-S ${ROUTING_CHAIN}" ]; }`,
    `${lacks}() { false; }`,
    'nft() { echo "$*"; }',
  ];
  const script = [...tools, step].join('\n');
  const printed = execFileSync('/bin/sh', ['-c', script], {
    encoding: 'utf8',
    env: { PATH: '/nonexistent' },
  });
  expect(printed).toBe(`delete table ${family} ${ROUTING_TABLE}\n`);
});
