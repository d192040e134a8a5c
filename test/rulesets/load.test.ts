/** Loads all sample rules into a real kernel with the nft and iptables of each Debian release, and with TSFLANNEL_TEST_NFT's builds. */
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import {
  fill,
  NO_CHAINS,
  parseTables,
  rulesOf,
  transaction,
} from '../../src/linux/firewall/iptables-text.ts';
import { hasShapeOf, parseListing, spelledAlike } from '../../src/linux/firewall/nft-compare.ts';
import { tableText } from '../../src/linux/firewall/nft-text.ts';
import { runTool } from '../lab/firewall/lab-firewall.ts';
import type { Namespace } from '../lab/namespace.ts';
import { useLab } from '../lab/use-lab.ts';
import { DEBIAN_RELEASES, type Distribution, debianTool, writeTools } from '../support/firewall-tools.ts';
import { IPTABLES_SAMPLES, SAMPLE_TABLES } from './samples.ts';

const FURTHER_BUILDS = process.env['TSFLANNEL_TEST_NFT']?.split(':') ?? [];
const TOOLS: readonly (readonly [string, Distribution])[] = [
  ...DEBIAN_RELEASES.map((release) => [`Debian ${release}`, { release }] as const),
  ...FURTHER_BUILDS.map((nftPath) => [nftPath, { nftPath }] as const),
];

/** The tables that a restarted agent should recognise by their listing. The others have raw keys, which nft reformats. */
const RECOGNISED = ['tsflannel', 'tsflannel-networks', 'tsflannel-restricted', 'tsflannel-traffic'];

describe('the rules that the newest nft has written', () => {
  let host: Namespace;
  let hasBridgeMeta: boolean;
  useLab(async (lab) => {
    host = await lab.namespace('a');
    host.useTools(join(lab.directory, 'tools'));
    writeTools(host.tools, { release: 'sid' });
    hasBridgeMeta = await knowsBridgeMeta(host);
  });
  const olderTools = [debianTool('bookworm', 'nft'), ...FURTHER_BUILDS.map((path) => [path])];

  test.each(SAMPLE_TABLES)('can be listed by the oldest nft: $file', async ({ name, tables }) => {
    const text = tables.map((table) => tableText(name, table)).join('');
    // The sets matter here, so a kernel without that match gets another one of the same type.
    const loadable = hasBridgeMeta ? text : text.replace(/\b([io])brname\b/g, '$1ifname');
    await runTool(host, 'nft -f -', `flush ruleset\n${loadable}`);
    const objectsIn = (rules: string) => rules.match(/^\t(set|map|chain) \S+/gm)?.sort();
    for (const nft of olderTools)
      expect(objectsIn(await host.run([...nft, 'list ruleset']))).toEqual(objectsIn(text));
  });
});

async function knowsBridgeMeta(host: Namespace): Promise<boolean> {
  return (await host.tryRun(['nft', 'table bridge t { chain c { meta ibrname "x"; }; }'])).code === 0;
}

describe.each(TOOLS)('the tools of %s', (_, distribution) => {
  let host: Namespace;
  let hasBridgeMeta: boolean;
  useLab(async (lab) => {
    host = await lab.namespace('a');
    host.useTools(join(lab.directory, 'tools'));
    writeTools(host.tools, distribution);
    hasBridgeMeta = await knowsBridgeMeta(host);
  });

  test.each(SAMPLE_TABLES)('load $file, and list all its rules and elements', async ({ name, tables }) => {
    await runTool(host, 'nft flush ruleset');
    for (const table of tables) {
      const loading = runTool(host, 'nft -f -', tableText(name, table));
      if (tableText(name, table).includes('ibrname') && !hasBridgeMeta) {
        // nft has parsed and evaluated the table before the kernel refuses it.
        await expect(loading).rejects.toThrow('Could not process rule');
        continue;
      }
      await loading;
      const text = await runTool(host, `nft --stateless list table ${table.family} ${name}`);
      const listing = parseListing(text, table);
      expect(hasShapeOf(listing, table), text).toBe(true);
      if (RECOGNISED.includes(name) && !spelledAlike(listing, name, table))
        expect(text).toBe(tableText(name, table));
    }
  });

  test.each(['iptables-nft', 'iptables-legacy'])('edit a long chain in place with %s', async (tool) => {
    const read = async () => parseTables(await runTool(host, `${tool}-save`)).get('filter') ?? NO_CHAINS;
    const write = async (wanted: readonly string[]): Promise<number> => {
      const lines = fill(await read(), 'LONG', wanted);
      await runTool(host, `${tool}-restore --noflush --wait`, transaction('filter', lines));
      expect(rulesOf(await read(), 'LONG')).toEqual(wanted);
      return lines.length;
    };
    const rule = (n: number) => `-A LONG -s 10.99.${n >> 8}.${n & 0xff}/32 -j ACCEPT`;
    const rules = Array.from({ length: 300 }, (_, n) => rule(n));
    await write(rules);
    for (const { at, removed, added } of [
      { at: 300, removed: 0, added: [400, 401] },
      { at: 300, removed: 2, added: [] },
      { at: 0, removed: 0, added: [403] },
      { at: 100, removed: 0, added: [404, 7] },
      // This rule has a twin, which must stay.
      { at: 101, removed: 1, added: [] },
    ]) {
      rules.splice(at, removed, ...added.map(rule));
      expect(await write(rules)).toBe(removed + added.length);
    }
  });

  test.each(Object.entries(IPTABLES_SAMPLES))(
    'load %s, and list its rules as they were written',
    async (file, text) => {
      const tool = file.replace(/.*\./, '');
      const rulesIn = (rules: string) => rules.match(/^-A TSFLANNEL-.*/gm)?.sort();
      await runTool(host, 'nft flush ruleset');
      await runTool(host, `${tool}-restore --noflush`, text);
      expect(rulesIn(await runTool(host, `${tool}-save`))).toEqual(rulesIn(text));
    },
  );
});
