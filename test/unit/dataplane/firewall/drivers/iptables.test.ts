/** The driver tells iptables' own spelling of a rule from a change by another program. */
import { expect, test } from 'vitest';
import { Iptables } from '../../../../../src/dataplane/firewall/drivers/iptables.ts';
import {
  FORWARD_CHAIN,
  NOTHING_MISSING,
} from '../../../../../src/dataplane/firewall/rules/iptables/iptables-filter.ts';
import type { Exec } from '../../../../../src/linux/firewall/exec.ts';
import { parseTables } from '../../../../../src/linux/firewall/iptables/iptables-text.ts';
import type { Outcome } from '../../../../../src/linux/firewall/outcome.ts';
import { RulesReader } from '../../../../../src/linux/firewall/read/rules-reader.ts';
import { FakeIptables } from '../../../../support/in-process/fake-iptables.ts';

/** Enough rules for the chain to be edited, not rewritten. */
const RULES = Array.from(
  { length: 200 },
  (_, index) => `-A ${FORWARD_CHAIN} -s 10.5.${index}.0/24 -j ACCEPT`,
);
const ADDED = `-A ${FORWARD_CHAIN} -s 10.6.0.0/24 -j ACCEPT`;

interface Host {
  readonly kernel: FakeIptables;
  /** Reads and repairs the chain. */
  readonly apply: (rules: readonly string[], afterRead?: () => void) => Promise<Outcome>;
}

/** A host whose iptables-restore stores `-p 6` as `-p tcp`. */
function createHost(): Host {
  const kernel = new FakeIptables(() => undefined);
  const exec: Exec = async ([tool], input = '') => {
    if (tool === 'iptables-save') return { code: 0, stdout: kernel.text, stderr: '' };
    if (tool === 'iptables') return { code: 0, stdout: 'conntrack match options', stderr: '' };
    if (tool !== 'iptables-restore') throw new Error(`${tool} is not installed`);
    return kernel.restore(input.replaceAll('-p 6 ', '-p tcp '));
  };
  const driver = new Iptables(exec, new RulesReader(exec, null), 4);
  const memory = { found: NOTHING_MISSING, store: async () => undefined };
  const apply: Host['apply'] = async (rules, afterRead) => {
    const tables = await driver.read();
    afterRead?.();
    const { outcome, errors } = await driver.apply(tables, { rules, raw: null, routing: null }, memory);
    expect([...errors]).toEqual([]);
    return outcome;
  };
  return { kernel, apply };
}

test('a rule that another program replaces during an edit is restored by the next pass', async () => {
  const { kernel, apply } = createHost();
  await apply(RULES);
  const wanted = [...RULES, ADDED];
  await apply(wanted, () =>
    kernel.change('filter', `-D ${FORWARD_CHAIN} 1`, `-I ${FORWARD_CHAIN} 1 -j DROP`),
  );
  expect(kernel.text).toContain('-j DROP');

  await apply(wanted);
  expect(parseTables(kernel.text).get('filter')?.get(FORWARD_CHAIN)?.rules).toEqual(wanted);
});

test('an added rule that iptables spells differently is not written in every pass', async () => {
  const { apply } = createHost();
  await apply(RULES);
  const wanted = [...RULES, `-A ${FORWARD_CHAIN} -p 6 -j ACCEPT`];
  await apply(wanted);
  await apply(wanted);
  expect(await apply(wanted)).toBe('unchanged');
});
