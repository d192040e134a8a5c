/** The tables of a host with many peers on a real kernel: hosts that come and go change their elements and nothing else. */
import { afterEach, describe, expect, test } from 'vitest';
import { mainTable } from '../../../src/dataplane/firewall/rules/main/main-table.ts';
import { trafficTables } from '../../../src/dataplane/firewall/rules/traffic-table.ts';
import { cidrBase, toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { localMac } from '../../../src/lib/net/mac.ts';
import type { Exec } from '../../../src/linux/firewall/exec.ts';
import type { Table, TableName } from '../../../src/linux/firewall/nft/nft-description.ts';
import { NftSession } from '../../../src/linux/firewall/nft/nft-session.ts';
import { NftTables, type TableClaim } from '../../../src/linux/firewall/nft/nft-tables.ts';
import { tableText } from '../../../src/linux/firewall/nft/nft-text.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import { toolsOf } from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { firewallConfig, firewallFamily } from '../../support/samples/firewall-config.ts';

type Tables = Readonly<Record<string, readonly Table[]>>;

const NAMES: readonly TableName[] = ['tsflannel', 'tsflannel-traffic'];
const NEEDS = { filterSubnet: true, acceptMark: null, openBridges: [] };
const ADDRESSES = {
  4: { network: '10.5.0.0/16', subnet: (n: number) => `10.5.${n}.0/24`, host: (n: number) => `192.0.2.${n}` },
  6: {
    network: 'fd00:5::/48',
    subnet: (n: number) => `fd00:5:0:${n}::/64`,
    host: (n: number) => `2001:db8::${n}`,
  },
};

const range = (first: number, last: number) => Array.from({ length: last - first + 1 }, (_, n) => first + n);

describe.each([
  [4, 'ip'],
  [6, 'ip6'],
] as const)('with IPv%i', (f, ip) => {
  const addresses = ADDRESSES[f];
  let host: Namespace;
  let watch: RulesetWatch;
  let session: NftSession;
  let claims: ReadonlyMap<string, TableClaim>;
  /** The tables that were replaced whole since the last `write` began. */
  let replaced: string[];
  /** Runs before the next change of a table, and so after its listing. */
  let meanwhile: string | null;

  useLab(async (lab) => {
    host = await lab.namespace('a');
  });
  afterEach(() => {
    session.close();
    watch.close();
  });

  /** Both tables for these peers. With another `card`, all MACs are different. */
  function tables(peers: readonly number[], card = 0): Tables {
    const subnet = toCidr(addresses.subnet(200));
    const memberIps = peers.map((n) => toIp(addresses.host(n)));
    const family = firewallFamily({
      network: toCidr(addresses.network),
      subnet,
      base: cidrBase(subnet),
      memberIps,
    });
    const counted = peers.map((n) => toCidr(addresses.subnet(n)));
    const sources = peers.flatMap((n) =>
      ['eth0', 'flannel.1'].map((iface) => ({
        subnet: toCidr(addresses.subnet(n)),
        iface,
        mac: localMac(Uint8Array.of(0, 0, 0, card, n, iface.length)),
      })),
    );
    const clamps = counted.map((each) => ({ subnet: each, mtu: 1450 }));
    const config = firewallConfig({ families: [family], peers: sources, counted, clamps });
    return {
      tsflannel: [mainTable(config, family, NEEDS)],
      'tsflannel-traffic': trafficTables(config, family),
    };
  }

  /** Starts as a new agent does, on a host without rules. */
  async function start(): Promise<void> {
    await host.run(['nft', 'flush ruleset']);
    meanwhile = null;
    watch = inNamespace(host.netns, () => RulesetWatch.open());
    session = new NftSession(toolsOf(host, 'nft'), host.command([`${host.tools}/nft`]));
    const run: Exec = async (argv, input) => {
      if (input !== undefined && meanwhile !== null) await host.run(['nft', meanwhile]);
      if (input !== undefined) meanwhile = null;
      replaced.push(...(/^delete table \S+ (\S+)$/m.exec(input ?? '')?.slice(1) ?? []));
      return session.exec(argv, input);
    };
    const owner = new NftTables(run, watch);
    claims = new Map(NAMES.map((name) => [name, owner.claim(name, [ip])]));
  }

  async function write(wanted: Tables): Promise<void> {
    replaced = [];
    for (const [name, claim] of claims) await claim.set(wanted[name] ?? []);
  }

  /** Expects that the kernel holds what it would hold if the tables were written whole. */
  async function expectHeld(wanted: Tables): Promise<void> {
    const list = 'for table in tsflannel tsflannel-traffic; do nft --stateless list table $0 $table; done';
    const whole = await host.run(['unshare', '--net', 'sh', '-c', `nft -f - && ${list}`, ip], {
      input: NAMES.flatMap((name) => wanted[name]?.map((table) => tableText(name, table))).join(''),
    });
    // nft lists a recreated set last.
    const blocks = (text: string) =>
      text
        .trim()
        .split(/\n+(?=\t?\w|\})/)
        .sort();
    expect(blocks(await host.run(['sh', '-c', list, ip]))).toEqual(blocks(whole));
  }

  test('hosts that join, leave or change their MAC cause no table rewrite, also when a set is full', async () => {
    await start();
    await write(tables(range(1, 20)));
    for (const wanted of [
      tables(range(1, 21)),
      tables(range(3, 21)),
      tables(range(3, 34)),
      tables(range(41, 72)),
      tables(range(41, 72), 1),
      tables(range(41, 73)),
    ]) {
      await write(wanted);
      expect(replaced).toEqual([]);
      await expectHeld(wanted);
    }
  });

  test.each([
    ['a chain was flushed', `flush chain ${ip} tsflannel tsf-prerouting`],
    ['a non-member was added to a set', `add element ${ip} tsflannel tsf-members { ${addresses.host(99)} }`],
    ['the element to delete is gone', `delete element ${ip} tsflannel tsf-members { ${addresses.host(1)} }`],
    ['the table was deleted', `delete table ${ip} tsflannel`],
  ])('a table is repaired if %s between its listing and the change', async (_, damage) => {
    await start();
    await write(tables(range(1, 20)));
    meanwhile = damage;
    const wanted = tables(range(2, 21));
    await write(wanted);
    await expectHeld(wanted);
  });
});
