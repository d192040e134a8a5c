/** Readings that disagree. test/lab/firewall/native-rules.test.ts has the real tools. */
import { expect, test } from 'vitest';
import type { Exec } from '../../../../../src/linux/firewall/exec.ts';
import { withoutMisprints } from '../../../../../src/linux/firewall/iptables/misprints.ts';
import type { TableIndex } from '../../../../../src/linux/firewall/table-index.ts';
import { NFPROTO } from '../../../../../src/linux/netlink/firewall/nftables.ts';

const SAVED = '*filter\n:FORWARD DROP [0:0]\n-A FORWARD -j ACCEPT\nCOMMIT\n';

async function corrected(areMisprinted: readonly boolean[], listing: string): Promise<readonly string[]> {
  const run: Exec = async () => ({ code: listing === '' ? 1 : 0, stdout: listing, stderr: '' });
  const index: TableIndex = {
    tables: () => [{ family: NFPROTO.ip, name: 'filter', handle: 1, objects: 2 }],
    legacyTables: () => [],
    misprints: async () => new Map([['FORWARD', areMisprinted]]),
  };
  return (await withoutMisprints(run, index, 4, 'iptables-nft', SAVED)).split('\n').slice(1, -2);
}

test('a misprinted accept gets an unknown verdict if nft cannot list it', async () => {
  expect(await corrected([true], '')).toEqual([':FORWARD DROP', '-A FORWARD -j (nft)']);
});

test("a chain that has changed since iptables-save is taken from nft's listing", async () => {
  const listing = 'table ip filter {\nchain FORWARD {\niifname "a" drop\nip saddr @admins accept\n}\n}\n';
  expect(await corrected([false, true], listing)).toEqual([
    ':FORWARD DROP',
    '-A FORWARD -i a -j DROP',
    '-A FORWARD -m nft --nft "ip saddr @admins" -j ACCEPT',
  ]);
});
