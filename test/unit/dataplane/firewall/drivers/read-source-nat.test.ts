import { expect, test, vi } from 'vitest';
import { readSourceNat } from '../../../../../src/dataplane/firewall/drivers/read-source-nat.ts';
import { NO_RULES } from '../../../../../src/dataplane/firewall/rules/foreign/kernel-rules.ts';
import type { Exec } from '../../../../../src/linux/firewall/exec.ts';
import { NO_CHAINS, parseTables } from '../../../../../src/linux/firewall/iptables/iptables-text.ts';
import { RulesReader } from '../../../../../src/linux/firewall/read/rules-reader.ts';
import { FakeNftables } from '../../../../support/in-process/fake-nftables.ts';
import { natOf, savedNat } from '../inspection/nat-samples.ts';

const USED = { ...NO_RULES.tables, nat: parseTables(savedNat('-j MASQUERADE')).get('nat') ?? NO_CHAINS };
const LAST = natOf(['oifname "eth0" masquerade']);
const failing: Exec = async () => ({ code: 1, stdout: '', stderr: 'no' });

function readerOf(run: Exec, ...tables: readonly string[]): RulesReader {
  const kernel = new FakeNftables();
  for (const name of tables) kernel.load(`table ip ${name}`);
  return new RulesReader(run, kernel);
}

test("a host with only iptables' and tsflannel's tables starts no further tool", async () => {
  const run = vi.fn(failing);
  const nat = await readSourceNat(readerOf(run, 'filter', 'nat', 'tsflannel'), 4, USED, LAST);
  expect(nat).toMatchObject({ rules: [{ origin: 'iptables' }], isComplete: true });
  expect(run).not.toHaveBeenCalled();
});

test('while nft fails, the last native rules stay and the list is incomplete', async () => {
  const nat = await readSourceNat(readerOf(failing, 'nat', 'router'), 4, USED, LAST);
  expect(nat).toMatchObject({ rules: [{ origin: 'iptables' }, ...LAST.rules], isComplete: false });
});
