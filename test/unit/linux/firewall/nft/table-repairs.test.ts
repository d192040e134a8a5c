/** What the owner of tables says about damage by other programs, and about the tables that it finds. */
import { beforeEach, describe, expect, test, vi } from 'vitest';
import { ingressFilterTables } from '../../../../../src/dataplane/firewall/rules/main/ingress-filter.ts';
import type { Table } from '../../../../../src/linux/firewall/nft/nft-description.ts';
import type { TableClaim } from '../../../../../src/linux/firewall/nft/nft-tables.ts';
import { growingSet, tableText, verdictMap } from '../../../../../src/linux/firewall/nft/nft-text.ts';
import { TableContent } from '../../../../../src/linux/firewall/nft/table-content.ts';
import { settle, type TableBench, tableBench } from '../../../../support/fakes/table-bench.ts';

const FOREIGN_ACCEPT = 'insert rule ip tsflannel tsf-forward iifname "wt0" accept';

let bench: TableBench;
let claim: TableClaim;

beforeEach(() => {
  bench = tableBench();
  claim = bench.tables.claim('tsflannel', ['ip']);
});

function tableFor(bridge: string): Table {
  const sets = [
    growingSet('tsf-members', 'ipv4_addr', ['10.0.0.1', '10.0.0.2']),
    verdictMap('tsf-bridges', 'ifname', [`"${bridge}" : drop`]),
  ];
  return { family: 'ip', sets, chains: ingressFilterTables(4, [bridge]).flatMap(({ chains }) => chains) };
}

describe('a table is contested', () => {
  test.each([FOREIGN_ACCEPT, 'flush ruleset'])(
    'after five repairs of "%s" in a minute, and no longer a minute later',
    async (damage) => {
      await claim.set([tableFor('docker0')]);
      const intact = bench.nftables.text('tsflannel');
      for (let repairs = 0; repairs < 5; repairs++) {
        expect(bench.tables.contested).toEqual([]);
        bench.nftables.load(damage);
        await settle();
        expect(bench.nftables.text('tsflannel')).toBe(intact);
      }
      expect(bench.tables.contested).toEqual(['ip tsflannel']);
      await vi.advanceTimersByTimeAsync(60_000);
      expect(bench.tables.contested).toEqual([]);
    },
  );

  test('and under constant repair after twenty in half a minute, until they cease', async () => {
    await claim.set([tableFor('docker0')]);
    for (let repairs = 0; repairs < 20; repairs++) {
      expect(bench.tables.isConstantlyRepaired).toBe(false);
      bench.nftables.load(FOREIGN_ACCEPT);
      await vi.advanceTimersByTimeAsync(1_000);
    }
    expect(bench.tables.isConstantlyRepaired).toBe(true);
    await vi.advanceTimersByTimeAsync(15_000);
    expect([bench.tables.isConstantlyRepaired, bench.tables.contested]).toEqual([false, ['ip tsflannel']]);
  });

  test('also if each repair comes with a change', async () => {
    await claim.set([tableFor('docker0')]);
    for (let round = 0; round < 5; round++) {
      bench.nftables.load(FOREIGN_ACCEPT);
      await claim.set([tableFor(`br-${round}`)]);
    }
    expect(bench.tables.contested).toEqual(['ip tsflannel']);
  });

  test('neither by its own changes, nor by foreign transactions that leave it intact', async () => {
    for (let round = 0; round < 10; round++) {
      await claim.set([tableFor(`br-${round}`)]);
      bench.nftables.load('table ip tsflannel');
      await settle();
    }
    expect(bench.tables.contested).toEqual([]);
  });

  test('not by the attempts at one refused repair', async () => {
    await claim.set([tableFor('docker0')]);
    bench.nftables.load('flush ruleset');
    bench.nftables.refuses = /tsflannel/;
    await vi.advanceTimersByTimeAsync(20_000);
    bench.nftables.refuses = null;
    await vi.advanceTimersByTimeAsync(20_000);
    expect([claim.error, bench.tables.contested]).toEqual([null, []]);
  });
});

test('a changed rule does not declare its chain again', async () => {
  await claim.set([tableFor('docker0')]);
  await claim.set([tableFor('docker1')]);
  expect(bench.nftables.items('tsflannel', 'tsf-forward').join()).toContain('docker1');
  expect(bench.nftables.transactions.at(-1)).not.toContain('chain tsf-forward {');
});

describe("an earlier agent's table", () => {
  const EARLIER = tableFor('docker0');
  const TEXT = tableText('tsflannel', EARLIER);

  test('is inspected without a write', async () => {
    bench.nftables.load(TEXT);
    const content = await claim.inspect();
    expect([content.state, content.hasNat]).toEqual(['present', false]);
    expect([content.filtersAt('forward'), content.filtersAt('input')]).toEqual([true, false]);
    expect([content.elements('tsf-members'), content.elements('tsf-other')]).toEqual([
      ['10.0.0.1', '10.0.0.2'],
      [],
    ]);
    expect([content.interfaces(), content.interfaces('tsf-members')]).toEqual([
      new Set(['docker0']),
      new Set(),
    ]);
    expect(bench.nftables.transactions).toEqual([TEXT]);
  });

  test('has only the sets and chains whose content is the same', () => {
    const { sets, chains } = tableFor('docker1');
    const content = new TableContent(TEXT);
    expect([...EARLIER.sets, ...EARLIER.chains].map((part) => content.has(part))).toEqual([true, true, true]);
    expect([...sets, ...chains].map((part) => content.has(part))).toEqual([true, false, false]);
  });

  test.each(['flush table ip tsflannel', 'flush ruleset'])('is missing after "%s"', async (damage) => {
    bench.nftables.load(TEXT);
    bench.nftables.load(damage);
    expect((await claim.inspect()).state).toBe('missing');
  });

  test('is missing while it is dormant', () => {
    expect(new TableContent(TEXT.replace('{\n', '{\n\tflags dormant\n\n')).state).toBe('missing');
  });

  test('is unknown if nft cannot list it', async () => {
    bench.nftables.load(TEXT);
    vi.spyOn(bench.nftables, 'run').mockReturnValue({ code: 139, stdout: '', stderr: '' });
    expect((await claim.inspect()).state).toBe('unknown');
  });
});
