import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import type { Exec } from '../../../../../src/linux/firewall/exec.ts';
import type { NamedSet, Table } from '../../../../../src/linux/firewall/nft/nft-description.ts';
import { NftTables, type TableClaim } from '../../../../../src/linux/firewall/nft/nft-tables.ts';
import { FakeNftables } from '../../../../support/in-process/fake-nftables.ts';
import { FakeHost } from '../../../dataplane/firewall/fake-host.ts';

const TABLE = 'tsflannel';
const tableOf = (rule: string): Table => ({
  family: 'ip',
  sets: [],
  chains: [{ name: 'tsf-a', rules: [rule] }],
});
const WANTED = tableOf('ip saddr != 10.5.0.0/16 drop');

describe('when nft prints a rule in a different form', () => {
  let host: FakeHost;
  let generation: number;
  /** A transaction of another program, between our write and the listing that follows it. */
  let meanwhile: (() => void) | null;
  let claim: TableClaim;

  beforeEach(() => {
    host = new FakeHost();
    host.spell = (text) => text.replaceAll(' != ', ' ne ');
    generation = 41;
    meanwhile = null;
    const exec: Exec = async (argv, input) => {
      const result = await host.exec(argv, input);
      if (argv[1] !== '-f') return result;
      generation += 1;
      if (meanwhile !== null) {
        generation += 1;
        meanwhile();
      }
      meanwhile = null;
      return result;
    };
    const watch = {
      generation: () => generation,
      versionOf: () => generation,
      lacksTable: (_: unknown, name: string) => name !== TABLE,
      isEmptySet: () => true,
      onChange: () => () => undefined,
    };
    claim = new NftTables(exec, watch).claim(TABLE, ['ip']);
  });

  test('that form is accepted, and the table is written once', async () => {
    expect(await claim.set([WANTED])).toBe('updated');
    expect(await claim.set([WANTED])).toBe('unchanged');
  });

  test.each([
    ['nothing', null],
    ['an empty chain', 'table ip tsflannel {\n\tchain tsf-a {\n\t}\n}\n'],
  ])('that form is not accepted if another program has meanwhile left %s of the table', async (_, left) => {
    meanwhile = () => {
      host.nft = left;
    };
    expect(await claim.set([WANTED])).toBe('updated');
    expect(host.nft).toBe(left);
    expect(await claim.set([WANTED])).toBe('repaired');
    expect(host.nft).toContain('drop');
    expect(await claim.set([WANTED])).toBe('unchanged');
  });
});

describe('a new agent that finds a table in which nft counts and reorders the elements', () => {
  const withSet = (lines: string) => `table ip tsflannel {\n\tset tsf-s {\n\t\t${lines}\n\t}\n}\n`;
  const set: NamedSet = {
    name: 'tsf-s',
    declaration: ['size 3'],
    elements: ['"a" . 1', '"a" . 2', '"b" . 1'],
  };
  const wanted: Table = { family: 'ip', sets: [set], chains: [] };

  test.each([
    ['leaves it alone if the elements are right', '"a" . 1, "b" . 1,\n\t\t\t     "a" . 2', 'unchanged'],
    ['replaces it if their parts are mixed up', '"a" . 1, "b" . 2,\n\t\t\t     "a" . 1', 'updated'],
  ])('%s', async (_, elements, outcome) => {
    const host = new FakeHost();
    host.nft = withSet(`size 3\t# count 3\n\t\telements = { ${elements} }`);
    expect(await new NftTables(host.exec, null).claim(TABLE, ['ip']).set([wanted])).toBe(outcome);
  });
});

test.each([['tcp flags syn / syn,rst accept', 'tcp flags & (syn | rst) == syn accept']])(
  'a new agent leaves "%s" alone where a newer nft prints "%s"',
  async (ours, printed) => {
    const withRule = (rule: string) => `table ip tsflannel {\n\tchain tsf-a {\n\t\t${rule}\n\t}\n}\n`;
    const host = new FakeHost();
    host.nft = withRule(printed);
    expect(await new NftTables(host.exec, null).claim(TABLE, ['ip']).set([tableOf(ours)])).toBe('unchanged');
  },
);

describe('a table that nft refuses', () => {
  const FALLBACK = tableOf('drop');
  let host: FakeHost;
  let isRefused: boolean;
  /** The seconds at which the wanted table was tried. */
  let attempts: number[];
  let claim: TableClaim;

  beforeEach(() => {
    vi.useFakeTimers();
    [host, isRefused, attempts] = [new FakeHost(), true, []];
    const startMs = performance.now();
    const exec: Exec = async (argv, input) => {
      if (!isRefused || !input?.includes('10.5.0.0/16')) return host.exec(argv, input);
      attempts.push((performance.now() - startMs) / 1_000);
      return { code: 1, stdout: '', stderr: 'Error: syntax error' };
    };
    const tables = new NftTables(exec, null);
    const repairs = tables.keepRepaired();
    claim = tables.claim(TABLE, ['ip']);
    onTestFinished(async () => {
      await repairs.close();
      vi.useRealTimers();
    });
  });

  test('is replaced by its fallback until it is accepted', async () => {
    await claim.set([WANTED], [FALLBACK]);
    expect([claim.choice, String(claim.error)]).toEqual([1, expect.stringContaining('syntax error')]);
    expect(host.nft).toContain('\tdrop');
    isRefused = false;
    await vi.advanceTimersByTimeAsync(1_000);
    expect([claim.choice, claim.error]).toEqual([0, null]);
    expect(host.nft).toContain('10.5.0.0/16');
  });

  test('has its fallback built only once that is needed', async () => {
    const build = vi.fn(() => [FALLBACK]);
    isRefused = false;
    await claim.set([WANTED], build);
    expect(build).not.toHaveBeenCalled();
    isRefused = true;
    host.nft = null;
    await claim.set([WANTED], build);
    expect(claim.choice).toBe(1);
  });

  test('is tried again after growing pauses, however often it is set', async () => {
    for (let second = 0; second < 100; second++) {
      expect(await claim.set([WANTED], [FALLBACK])).toBe(second === 0 ? 'updated' : 'unchanged');
      await vi.advanceTimersByTimeAsync(1_000);
    }
    expect(attempts).toEqual([0, 1, 3, 7, 15, 31, 61, 91]);
  });

  test('does not delay another table', async () => {
    await claim.set([WANTED]);
    expect([await claim.set([FALLBACK]), claim.error]).toEqual(['updated', null]);
  });
});

test('a filled set has its elements at once, and in each table that is set later', async () => {
  const host = new FakeHost();
  const claim = new NftTables(host.exec, null).claim(TABLE, ['ip']);
  const sets: readonly NamedSet[] = [{ name: 'tsf-filled', declaration: ['type ipv4_addr'], elements: [] }];
  await claim.fill({ 'tsf-filled': ['192.0.2.1'] });
  expect(host.nft).toBeNull();
  await claim.set([{ ...WANTED, sets }]);
  expect(host.nft).toContain('elements = { 192.0.2.1 }');
  await claim.fill({ 'tsf-filled': ['192.0.2.2'] });
  expect(host.nft).toContain('elements = { 192.0.2.2 }');
});

test('the periodic check repairs damage that no event has reported, and reads nothing while no rule changes', async () => {
  vi.useFakeTimers();
  const host = new FakeHost();
  let generation = 1;
  const tables = new NftTables(host.exec, {
    generation: () => generation,
    versionOf: () => 1,
    lacksTable: (_, name) => name !== TABLE,
    isEmptySet: () => true,
    onChange: () => () => undefined,
  });
  const repairs = tables.keepRepaired();
  onTestFinished(async () => {
    await repairs.close();
    vi.useRealTimers();
  });
  await tables.claim(TABLE, ['ip']).set([WANTED]);
  host.nft = null;
  generation += 1;
  await vi.advanceTimersByTimeAsync(6 * 60_000);
  expect(host.nft).toContain('drop');
  host.takeLog();
  await vi.advanceTimersByTimeAsync(60 * 60_000);
  expect(host.takeLog()).toEqual([]);
});

test('the claim of a restarted feature replaces its earlier claim, whose table is no longer wanted', async () => {
  const nftables = new FakeNftables();
  const tables = new NftTables(async (argv, input = '') => nftables.run(argv, input), nftables);
  const repairs = tables.keepRepaired();
  onTestFinished(() => repairs.close());
  await tables.claim(TABLE, ['ip']).set([WANTED]);
  tables.claim(TABLE, ['ip']);
  await tables.removeUnwanted();
  expect(nftables.text(TABLE)).toBe('');
});
