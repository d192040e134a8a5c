/** Loads all sample rules into a real kernel with the nft and iptables of each Debian release, and with TSFLANNEL_TEST_NFT's builds. */
import { join } from 'node:path';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { EXIT, TsflannelError, userError } from '../../../src/lib/errors.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { listTables, output, runNft } from '../../../src/linux/firewall/exec.ts';
import { OUTPUT } from '../../../src/linux/firewall/hooks.ts';
import {
  fill,
  NO_CHAINS,
  parseTables,
  rulesOf,
  transaction,
} from '../../../src/linux/firewall/iptables/iptables-text.ts';
import { tableChanges, tableRefill } from '../../../src/linux/firewall/nft/nft-changes.ts';
import { hasShapeOf, parseListing, spelledAlike } from '../../../src/linux/firewall/nft/nft-compare.ts';
import { baseChain, regularChain, type Table } from '../../../src/linux/firewall/nft/nft-description.ts';
import { dropTable, hashedDnat, tableText, verdictMap } from '../../../src/linux/firewall/nft/nft-text.ts';
import { withOldVerdictMaps } from '../../../src/linux/firewall/nft/old-verdict-maps.ts';
import { scopingExec } from '../../../src/linux/firewall/nft/scoped-writes.ts';
import { loadStepwise } from '../../../src/linux/firewall/nft/stepwise-load.ts';
import { type Distribution, debianTool, NFT_BUILDS, writeTools } from '../../support/lab/firewall-tools.ts';
import { runTool, toolsOf } from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { IPTABLES_SAMPLES, SAMPLE_TABLES } from '../../support/samples/rulesets.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const FURTHER_BUILDS = process.env['TSFLANNEL_TEST_NFT']?.split(':') ?? [];

/** The tables that a restarted agent should recognise by their listing. The others have raw keys, which nft reformats. */
const RECOGNISED = [
  'tsflannel',
  'tsflannel-networks',
  'tsflannel-restricted',
  'tsflannel-routing',
  'tsflannel-traffic',
];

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

  test.each(SAMPLE_TABLES)(
    'can be listed by the oldest nft, and have the elements that it would write: $file',
    async ({ name, tables }) => {
      const text = tables.map((table) => tableText(name, table)).join('');
      // The sets matter here, so a kernel without that match gets another one of the same type.
      const loadable = hasBridgeMeta ? text : text.replace(/\b([io])brname\b/g, '$1ifname');
      await runTool(host, 'nft -f -', `flush ruleset\n${loadable}`);
      const objectsIn = (rules: string) => rules.match(/^\t(set|map|chain) \S+/gm)?.sort();
      for (const nft of olderTools)
        expect(objectsIn(await host.run([...nft, 'list ruleset']))).toEqual(objectsIn(text));

      const oldest = debianTool('bookworm', 'nft');
      const listElements = async () =>
        (await host.run([...oldest, '--stateless', 'list ruleset']))
          .match(/(?<=elements = \{ ).*?(?= \})/gs)
          ?.map((elements) => elements.split(/,\s+/).sort());
      const written = await listElements();
      await host.run([...oldest, '-f', '-'], { input: `flush ruleset\n${loadable}` });
      expect(written).toEqual(await listElements());
    },
  );
});

describe.each(NFT_BUILDS)('all rules that the tools of %s have written', (_, writer) => {
  let host: Namespace;
  let tables: readonly string[];
  useLab(async (lab) => {
    host = await lab.namespace('a');
    host.useTools(join(lab.directory, 'tools'));
    writeTools(host.tools, writer);
    const hasBridgeMeta = await knowsBridgeMeta(host);
    // Each sample gets a name of its own, so that one ruleset has them all.
    tables = SAMPLE_TABLES.flatMap(({ file, tables }) => tables.map((table) => tableText(file, table))).map(
      (text) => (hasBridgeMeta ? text : text.replace(/\b([io])brname\b/g, '$1ifname')),
    );
  });

  // An agent in a container has another nft than the one with which the administrator saves the host's rules.
  test.each(NFT_BUILDS)('load at the next boot if the nft of %s has saved them', async (_, lister) => {
    const versionOf = async (distribution: Distribution): Promise<string> => {
      writeTools(host.tools, distribution);
      return await runTool(host, 'nft --version');
    };
    const [listerVersion, writerVersion] = [await versionOf(lister), await versionOf(writer)];
    // The one exception: 1.0.2 misprints the only form of a verdict map in which a later nft crashes no older one.
    const misprintsMaps = / v1\.0\.2 /.test(listerVersion) && !/ v1\.0\.[0-8] /.test(writerVersion);
    const written = tables.filter((text) => !(misprintsMaps && text.includes(' : verdict')));
    await runNft(withOldVerdictMaps(toolsOf(host, 'nft')), `flush ruleset\n${written.join('')}`);
    await runTool(host, 'iptables-restore', IPTABLES_SAMPLES['plain.iptables']);
    await runTool(host, 'ip6tables-restore', IPTABLES_SAMPLES['plain.ip6tables']);
    const before = await listTables(toolsOf(host, 'nft'));

    writeTools(host.tools, lister);
    const saved = await runTool(host, 'nft list ruleset');
    await runTool(host, 'nft flush ruleset');
    await runTool(host, 'nft -f -', saved);
    expect(await listTables(toolsOf(host, 'nft'))).toEqual(before);
    // No package has nft 1.0.2, which lists such a set as `type 0`.
    expect(saved).not.toContain('typeof @');
  });
});

async function knowsBridgeMeta(host: Namespace): Promise<boolean> {
  return (await host.tryRun(['nft', 'table bridge t { chain c { meta ibrname "x"; }; }'])).code === 0;
}

/** Connects to 127.0.0.1:80 from 50 ports, and prints the addresses at which the connections have arrived. */
const PRINT_REACHED = `
  const reached = [];
  net.createServer(({ localAddress }) => {
    if (reached.push(localAddress) < 50) return;
    console.log(JSON.stringify([...new Set(reached)].sort()));
    process.exit();
  }).listen(80, '0.0.0.0', () => {
    for (let n = 0; n < 50; n++) net.connect({ host: '127.0.0.1', port: 80, localPort: Number(process.argv[1]) + n });
  });`;

describe.each(NFT_BUILDS)('the tools of %s', (_, distribution) => {
  let host: Namespace;
  let hasBridgeMeta: boolean;
  useLab(async (lab) => {
    host = await lab.namespace('a');
    host.useTools(join(lab.directory, 'tools'));
    writeTools(host.tools, distribution);
    hasBridgeMeta = await knowsBridgeMeta(host);
  });

  const tools = withOldVerdictMaps((argv, input) => toolsOf(host, 'nft')(argv, input));
  const list = (name: string, { family }: Table) =>
    output(tools, ['nft', '--stateless', 'list', 'table', family, name]);

  test('add a rule that uses an existing verdict map', async () => {
    const sets = [verdictMap('tsf-map', 'ifname . ipv4_addr', ['"a" . 10.0.0.1 : drop'])];
    await runNft(tools, tableText('tsflannel', { family: 'ip', sets, chains: [regularChain('tsf-c', [])] }));
    await runNft(tools, 'add rule ip tsflannel tsf-c iifname . ip saddr vmap @tsf-map\n');
    const isOld = / v1\.0\.[0-8] /.test(await runTool(host, 'nft --version'));
    expect(await runTool(host, 'nft list ruleset')).toContain(
      isOld ? 'type ifname . ipv4_addr' : 'typeof iifname . ip saddr',
    );
  });

  test('send connections to every address of a hashed map, also after a change in place', async () => {
    const tableOf = (addresses: readonly string[]): Table => {
      const { sets, rule } = hashedDnat('tsf-map', 'ip saddr . th sport', addresses.map(toIp));
      return {
        family: 'ip',
        sets,
        chains: [baseChain('tsf-c', OUTPUT.forwardedPorts, [`tcp dport 80 ${rule}`])],
      };
    };
    const reachedFrom = async (firstPort: number) =>
      JSON.parse(await host.run([process.execPath, '-e', PRINT_REACHED, `${firstPort}`]));
    const before = ['127.0.0.2', '127.0.0.3', '127.0.0.4'];
    const after = ['127.0.0.2', '127.0.0.4', '127.0.0.5', '127.0.0.6'];
    await runNft(tools, `flush ruleset\n${tableText('tsflannel', tableOf(before))}`);
    expect(await reachedFrom(2_000)).toEqual(before);
    await runNft(tools, `${tableChanges('tsflannel', tableOf(before), tableOf(after))?.join('\n')}\n`);
    expect(await reachedFrom(3_000)).toEqual(after);
  });

  test.each(SAMPLE_TABLES)('load $file, and list all of it in loadable form', async ({ name, tables }) => {
    await runTool(host, 'nft flush ruleset');
    for (const table of tables) {
      const loading = runNft(tools, tableText(name, table));
      if (tableText(name, table).includes('ibrname') && !hasBridgeMeta) {
        // nft has parsed and evaluated the table before the kernel refuses it.
        await expect(loading).rejects.toThrow('Could not process rule');
        continue;
      }
      await loading;
      const text = await list(name, table);
      const listing = parseListing(text, table);
      expect(hasShapeOf(listing, table), text).toBe(true);
      if (RECOGNISED.includes(name) && !spelledAlike(listing, name, table))
        expect(text).toBe(tableText(name, table));
      // Users save the whole ruleset, and one rule that does not load costs them their firewall at the next boot.
      await runTool(host, 'nft -f -', dropTable(table.family, name) + text);
    }
  });

  test('replace, edit and delete tables after a crash, beside the sets of the newest nft', async () => {
    await host.run([...debianTool('sid', 'nft'), 'flush ruleset; table ip newer { set s { type mark; }; }']);
    onTestFinished(async () => void (await runTool(host, 'nft flush ruleset')));
    const refusal = userError('firewall-tool-failed', EXIT.failed, 'nft crashed (SIGSEGV).', 'Upgrade it.');
    const crash = new TsflannelError({ ...refusal, variant: 'nft-crashed' });
    const run = scopingExec(vi.fn(tools).mockRejectedValueOnce(crash), null);
    for (const { name, file, tables: all } of SAMPLE_TABLES) {
      if (!IS_LONG && file !== 'main.nft' && file !== 'services.nft') continue;
      const tables = all.filter((table) => hasBridgeMeta || !tableText(name, table).includes('ibrname'));
      const write = (script: (table: Table) => string) => runNft(run, tables.map(script).join(''));
      await write((table) => dropTable(table.family, name) + tableText(name, table));
      await write(
        (table) => `table ${table.family} ${name}\n${tableRefill(name, table, table)?.join('\n')}\n`,
      );
      if (IS_LONG)
        await loadStepwise(run, {
          name,
          tables,
          families: tables.map(({ family }) => family),
          isInUse: true,
        });
      for (const table of tables) {
        const text = await list(name, table);
        expect(hasShapeOf(parseListing(text, table), table), text).toBe(true);
      }
      await write((table) => dropTable(table.family, name));
    }
    expect(await listTables(run)).toEqual(['ip newer']);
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
