/** Which tables are rebuilt. test/lab/scenarios/saved-rules.test.ts has the real tools. */
import { expect, test } from 'vitest';
import type { Exec } from '../../../../../src/linux/firewall/exec.ts';
import type { SavedTables } from '../../../../../src/linux/firewall/iptables/iptables-text.ts';
import { RulesReader } from '../../../../../src/linux/firewall/read/rules-reader.ts';

const SAVED = "# Table `filter' is incompatible, use 'nft' tool.\n";
const HOOK = 'type filter hook forward priority filter; policy drop;';

function chain(name: string, ...lines: readonly string[]): string {
  return `\tchain ${name} {\n${lines.map((line) => `\t\t${line}\n`).join('')}\t}\n`;
}

function rebuild(chains: readonly string[]): Promise<SavedTables> {
  const outputs: Record<string, string> = {
    nft: `table ip filter {\n${chains.join('')}}\n`,
    'iptables-save': SAVED,
  };
  const run: Exec = async ([tool = '']) => ({
    code: tool in outputs ? 0 : 1,
    stdout: outputs[tool] ?? '',
    stderr: '',
  });
  return new RulesReader(run, null).variant(4, '');
}

test("Docker's table is rebuilt with its policy", async () => {
  const saved = await rebuild([chain('DOCKER'), chain('FORWARD', HOOK, 'jump DOCKER comment "#1"')]);
  expect(saved.tables.get('filter')?.get('FORWARD')).toEqual({
    policy: 'DROP',
    rules: ['-A FORWARD -j DOCKER'],
  });
  expect(saved).toMatchObject({ unreadable: [], rebuilt: ['filter'] });
});

test.each([
  ['no chain of Docker or tsflannel', [chain('FORWARD', HOOK)]],
  ['a native base chain', [chain('DOCKER'), chain('forward', HOOK)]],
  ['an untranslated extension', [chain('DOCKER', 'iifname "eth0" # xt_recent counter drop')]],
  ['a chain that is named like an option', [chain('DOCKER'), chain('-F', 'drop')]],
  ['257 chains', [chain('DOCKER'), ...Array.from({ length: 256 }, (_, index) => chain(`C${index}`))]],
])('a table with %s stays incompatible', async (_, chains) => {
  expect(await rebuild(chains)).toMatchObject({ tables: new Map(), unreadable: ['filter'], rebuilt: [] });
});
