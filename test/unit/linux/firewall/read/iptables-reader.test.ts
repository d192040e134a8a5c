import { expect, test } from 'vitest';
import { TsflannelError } from '../../../../../src/lib/errors.ts';
import type { Exec, ExecResult } from '../../../../../src/linux/firewall/exec.ts';
import { RulesReader } from '../../../../../src/linux/firewall/read/rules-reader.ts';
import type { UsualTables } from '../../../../../src/linux/firewall/read/ruleset.ts';
import { NO_INDEX } from '../../../../../src/linux/firewall/table-index.ts';

const DONE: ExecResult = { code: 0, stdout: '', stderr: '' };
const NO_MODULE = { ...DONE, stderr: 'Warning: Extension conntrack revision 0 not supported' };

interface Host {
  /** The output of iptables-save; null without the program. */
  readonly saved: string | null;
  readonly help?: ExecResult;
  /** The table and the name of a chain that nft lists. */
  readonly chain?: readonly [string, string];
  /** A rule of that chain, which makes nft list the table too. */
  readonly rule?: string;
  readonly legacyBytes?: number;
}

function save({ saved, help = DONE, chain, rule, legacyBytes }: Host): Promise<UsualTables> {
  const listing = chain ? `table ip ${chain[0]} {\nchain ${chain[1]} {\n${rule ?? ''}\n}\n}\n` : '';
  const run: Exec = async ([tool, ...args]) => {
    if (tool === 'nft') return { ...DONE, stdout: args.includes('chains') || rule ? listing : '' };
    if (args.includes('-S')) return { ...DONE, code: 1 };
    if (saved === null) throw TsflannelError.of('firewall-tool-missing', 1, 'Missing.', 'Install it.');
    return tool === 'iptables-save' ? { ...DONE, stdout: saved } : help;
  };
  const legacy = legacyBytes === undefined ? [] : [{ name: 'filter', bytes: legacyBytes, hookBytes: [] }];
  return new RulesReader(run, null, { index: { ...NO_INDEX, legacyTables: () => legacy } }).iptables(4);
}

const incompatible = (table: string): string => `# Table \`${table}' is incompatible, use 'nft' tool.\n`;

test.each<[string, Host, string | null, readonly string[]]>([
  ['a complete iptables', { saved: '' }, null, []],
  [
    'a rule with the match',
    { saved: '*filter\n:A -\n-A A -m conntrack --ctstate NEW', help: NO_MODULE },
    null,
    [],
  ],
  [
    'a native rule that looks alike',
    {
      saved: incompatible('filter'),
      chain: ['filter', 'DOCKER'],
      rule: 'ct state new accept',
      help: NO_MODULE,
    },
    'modules',
    [],
  ],
  ['no modules', { saved: incompatible('raw'), help: NO_MODULE }, 'modules', ['raw']],
  ['no program, and an empty legacy table', { saved: null, legacyBytes: 632 }, 'program', []],
  ['a native table filter', { saved: incompatible('filter') }, 'table', ['filter']],
  ["Docker's chain in it", { saved: incompatible('filter'), chain: ['filter', 'DOCKER'] }, null, []],
  ['a native table nat', { saved: incompatible('nat') }, null, ['nat']],
  ["flannel's chain in it", { saved: incompatible('nat'), chain: ['nat', 'FLANNEL-POSTRTG'] }, null, []],
])('tells what a host lacks of iptables: %s', async (_, host, lacks, nativeTables) => {
  expect(await save(host)).toMatchObject({ lacks, nativeTables });
});

test.each<[string, Host]>([
  ['flannel', { saved: null, chain: ['filter', 'FLANNEL-FWD'] }],
  ['another program', { saved: null, legacyBytes: 4_096 }],
])('a missing program is an error while %s has rules in iptables', async (user, host) => {
  await expect(save(host)).rejects.toThrow(`but ${user} has rules in it`);
});

test('a passing error of the program is thrown, and decides nothing', async () => {
  const help = { code: 4, stdout: '', stderr: 'Resource temporarily unavailable' };
  await expect(save({ saved: '', help })).rejects.toThrow('temporarily unavailable');
});
