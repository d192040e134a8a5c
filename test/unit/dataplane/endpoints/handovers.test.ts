import { expect, test } from 'vitest';
import { HANDOVER_TABLE } from '../../../../src/dataplane/endpoints/handover-table.ts';
import { Handovers } from '../../../../src/dataplane/endpoints/handovers.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { NftTables } from '../../../../src/linux/firewall/nft/nft-tables.ts';
import { eventually } from '../../../support/eventually.ts';

test("a refused handover table is reported with nft's error", async () => {
  const tables = new NftTables(async () => ({ code: 1, stdout: '', stderr: 'Error: not here' }), null);
  await using handovers = new Handovers(tables.claim(HANDOVER_TABLE, ['inet']));
  const endpoint = (port: number) => ({ ip: toIp('192.0.2.12'), port });
  handovers.add({ publicKey: 'key', from: endpoint(1), to: endpoint(2), isContested: true }, 51_820);
  expect(await eventually('the problem', () => handovers.problems[0])).toMatchObject({
    code: 'handover-rules-failed',
    text: expect.stringContaining('Error: not here'),
  });
});
