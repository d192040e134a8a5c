/** Keeps the nftables of the unit tests faithful: the same transactions have the same outcome on a real kernel. */

import { expect, test } from 'vitest';
import { readRecord } from '../../../src/dataplane/firewall/drivers/read-drops.ts';
import { INPUT, OUTPUT } from '../../../src/linux/firewall/hooks.ts';
import { tableChanges, tableRefill } from '../../../src/linux/firewall/nft/nft-changes.ts';
import { baseChain, regularChain, type Table } from '../../../src/linux/firewall/nft/nft-description.ts';
import { dropTable, growingSet, tableText } from '../../../src/linux/firewall/nft/nft-text.ts';
import { LINUX } from '../../../src/linux/system.ts';
import { DENIAL_MS } from '../../../src/services/policy/attempt-log.ts';
import { ATTEMPT_RECORD, POLICY_TABLE } from '../../../src/services/policy/attempt-record.ts';
import { elementOf } from '../../../src/services/policy/attempt-sets.ts';
import { FakeNftables } from '../../support/in-process/fake-nftables.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import { toolsOf } from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { connectTcp } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const TABLE = `ip ${POLICY_TABLE}`;
const LOAD = ['nft', '-f', '-'];
const LIST = ['nft', '--stateless', 'list', 'table', 'ip', POLICY_TABLE];

const fake = new FakeNftables();
let host: Namespace;

useLab(async (lab) => {
  host = await lab.namespace('a');
});

function table(address: string, chain: `tsf-${string}`): Table {
  const chains = [
    regularChain(chain, ['ip saddr @tsf-clients accept']),
    baseChain('tsf-input', INPUT.isolation, [`jump ${chain}`]),
  ];
  return { family: 'ip', sets: [growingSet('tsf-clients', 'ipv4_addr', [address])], chains };
}

const [FIRST, SECOND] = [table('10.0.0.1', 'tsf-first'), table('10.0.0.2', 'tsf-second')];
const replacement = (next: Table) => dropTable('ip', POLICY_TABLE) + tableText(POLICY_TABLE, next);
const inPlace = (commands: readonly string[] | null) => `table ${TABLE}\n${commands?.join('\n')}\n`;

/** Resolves with whether the real nft has accepted a script, once the fake has given the same verdict and listing. */
async function runOnBoth(script: string): Promise<boolean> {
  const real = toolsOf(host, 'nft');
  const isAccepted = (await real(LOAD, script)).code === 0;
  expect(fake.run(LOAD, script).code === 0).toBe(isAccepted);
  expect(fake.run(LIST).stdout).toBe((await real(LIST)).stdout);
  return isAccepted;
}

test.each([
  ['a new table', replacement(FIRST), true],
  ['a change in place', inPlace(tableChanges(POLICY_TABLE, FIRST, SECOND)), true],
  ['a flush, which leaves the elements', `flush table ${TABLE}\n`, true],
  ['a refill', inPlace(tableRefill(POLICY_TABLE, SECOND, FIRST)), true],
  ['a repeated declaration, which appends', tableText(POLICY_TABLE, FIRST), true],
  ['a missing element', `flush table ${TABLE}\ndelete element ${TABLE} tsf-clients { 10.0.0.9 }\n`, false],
  ['a missing chain', `flush chain ${TABLE} tsf-second\n`, false],
  ['a flush of all rules', 'flush ruleset\n', true],
  ['a missing table', `delete table ${TABLE}\n`, false],
])('%s has the same outcome', async (_, script, isAccepted) => {
  expect(await runOnBoth(script)).toBe(isAccepted);
});

test('a recorded packet reads the same, and can be deleted from both', async () => {
  const { sets, chain } = ATTEMPT_RECORD;
  const output = baseChain('tsf-output', OUTPUT.hostAccess, [`tcp dport 5432 jump ${chain.name}`]);
  const script = replacement({ family: 'ip', sets, chains: [chain, output] });
  const real = toolsOf(host, 'nft');
  await real(LOAD, script);
  fake.load(script);
  await connectTcp(host, '127.0.0.2', 5432);
  fake.record(POLICY_TABLE, 'tsf-attempts', { from: '127.0.0.1', to: '127.0.0.2', port: 5432 });

  const set = { family: 'ip', table: POLICY_TABLE, set: 'tsf-attempts' } as const;
  const recorded = inNamespace(host.netns, () => readRecord(LINUX, set, DENIAL_MS));
  expect(readRecord(fake, set, DENIAL_MS)).toEqual(recorded.map((drop) => ({ ...drop, ageSeconds: 0 })));
  const deletion = `delete element ${TABLE} ${set.set} { ${recorded.map(elementOf)} }\n`;
  expect([fake.run(LOAD, deletion).code, (await real(LOAD, deletion)).code]).toEqual([0, 0]);
});
