import { expect, test } from 'vitest';
import { Failures } from '../../../../../src/dataplane/firewall/drivers/failures.ts';
import { FamilyDrivers } from '../../../../../src/dataplane/firewall/drivers/family-drivers.ts';
import { NftTables } from '../../../../../src/linux/firewall/nft/nft-tables.ts';
import { RulesReader } from '../../../../../src/linux/firewall/read/rules-reader.ts';
import { FakeHost } from '../fake-host.ts';

test.each(['iptables-save', 'nft'])('a failed read of the native chains blames only %s', async (tool) => {
  const { exec, failing } = new FakeHost();
  const drivers = new FamilyDrivers(exec, new NftTables(exec, null), new RulesReader(exec, null), 4);
  const failures = new Failures();
  failing.set(tool, 'no');

  expect(await drivers.readNativeChains(failures)).toBeNull();
  const [effect, cause] = failures.problems[0]?.text.split(': ') ?? [];
  expect(effect).toMatch(/^Cannot read this host's firewall rules,/);
  expect(cause).toMatch(new RegExp(`^${tool} .*failed`));
});
