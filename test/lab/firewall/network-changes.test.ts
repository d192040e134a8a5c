/** The tables of named networks on a real kernel, with each nft: a network that comes or goes replaces no table. */
import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test } from 'vitest';
import { isolationTables } from '../../../src/dataplane/firewall/rules/networks/isolation-tables.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { type Exec, runNft } from '../../../src/linux/firewall/exec.ts';
import type { Recheck, Table } from '../../../src/linux/firewall/nft/nft-description.ts';
import { NftSession } from '../../../src/linux/firewall/nft/nft-session.ts';
import { NftTables } from '../../../src/linux/firewall/nft/nft-tables.ts';
import { tableText } from '../../../src/linux/firewall/nft/nft-text.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { NFT_BUILDS, writeTools } from '../../support/lab/firewall-tools.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import { toolsOf } from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { firewallConfig, firewallFamily } from '../../support/samples/firewall-config.ts';
import { rulesetContent } from './ruleset-content.ts';

const NAME = 'tsflannel-networks';

/** The table for the networks 10.N.0.0/16. */
function tablesOf(numbers: readonly number[]): readonly Table[] {
  const local = numbers.map((n) => ({
    bridge: `tsfl-${`${n}`.padStart(10, '0')}`,
    range: toCidr(`10.${n}.0.0/16`),
    slice: toCidr(`10.${n}.1.0/24`),
    internal: false,
  }));
  const holders = [{ slot: 2, subnet: toCidr('10.5.2.0/24'), iface: 'flannel.1', mac: null }];
  const named = { local, holders, clamps: [{ slot: 2, mtu: 1_400 }] };
  return isolationTables(firewallConfig({ families: [firewallFamily({ named })] }), []);
}

describe.each(NFT_BUILDS)('with the nft of %s', (_, distribution) => {
  let host: Namespace;
  /** Gets each table whole, for comparison. */
  let fresh: Namespace;
  useLab(async (lab) => {
    [host, fresh] = [await lab.namespace('a'), await lab.namespace('b')];
    for (const each of [host, fresh]) each.useTools(join(lab.directory, 'tools'));
    writeTools(host.tools, distribution);
  });

  /** An owner that has written the network 10.6.0.0/16, with the calls of nft and the rechecks since then. */
  async function start() {
    await runNft(toolsOf(host, 'nft'), 'flush ruleset');
    const watch = inNamespace(host.netns, () => RulesetWatch.open());
    const session = new NftSession(toolsOf(host, 'nft'), host.command([`${host.tools}/nft`]));
    const calls: string[] = [];
    const rechecks: Recheck[] = [];
    const run: Exec = (argv, input) => {
      calls.push(input ?? argv.join(' '));
      return session.exec(argv, input);
    };
    const owner = new NftTables(run, watch);
    const repairs = owner.keepRepaired((due) => rechecks.push(...due));
    onTestFinished(async () => {
      await repairs.close();
      session.close();
      watch.close();
    });
    const claim = owner.claim(NAME, ['ip']);
    await claim.set(tablesOf([6]));
    calls.length = 0;
    rechecks.length = 0;
    return { claim, calls, rechecks };
  }

  async function expectHeld(numbers: readonly number[]): Promise<void> {
    const texts = tablesOf(numbers).map((table) => tableText(NAME, table));
    await runNft(toolsOf(fresh, 'nft'), `flush ruleset\n${texts.join('')}`);
    expect(await rulesetContent(toolsOf(host, 'nft'))).toEqual(await rulesetContent(toolsOf(fresh, 'nft')));
  }

  test('ranges that merge and split take one transaction each, and no listing', async () => {
    const { claim, calls } = await start();
    for (const numbers of [[6, 7], [6, 7, 8, 9, 12], [7, 8], [6]]) {
      await claim.set(tablesOf(numbers));
      expect(calls.splice(0)).toEqual([expect.not.stringMatching(/(list|delete|flush) table|flush set/)]);
      await expectHeld(numbers);
    }
  });

  test('only the connections of a new network are checked again', async () => {
    const { claim, rechecks } = await start();
    await claim.set(tablesOf([6, 7]));
    expect(rechecks.splice(0)).toEqual([
      { kind: 'mid-stream', range: '10.7.0.0/16' },
      { kind: 'forbidden', from: '10.7.1.1', to: '10.7.0.0/16', except: '10.7.1.0/24' },
    ]);
    await claim.set(tablesOf([6]));
    expect(rechecks).toEqual([]);
  });

  test('a change that meets damage repairs it in place, and checks all connections again', async () => {
    const { claim, calls, rechecks } = await start();
    // Synchronous, so that no repair comes between the damage and the change.
    const [tool = '', ...words] = host.command([`${host.tools}/nft`, `flush chain ip ${NAME} tsf-forward`]);
    execFileSync(tool, words);
    await claim.set(tablesOf([6, 7]));
    await expectHeld([6, 7]);
    expect(calls.join()).not.toContain('delete table');
    expect(rechecks).toContainEqual({ kind: 'mid-stream', range: '10.6.0.0/16' });
  });
});
