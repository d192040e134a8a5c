/** How many processes a change of another program starts, in the firewall's pass and its search for drops together. */
import { expect, onTestFinished, test } from 'vitest';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { iptablesServices, nftablesServices } from '../../support/lab/foreign-rules.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { firewallOn, labConfig, MEMBERS, runTool } from '../../support/lab/lab-firewall.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const CONFIG = labConfig('10.5.1.0/24', MEMBERS);
const FORWARD = 'chain FORWARD { type filter hook forward priority 0;';
/** A rule in iptables' table `filter`, one in `nat`, and one in a table of nftables. */
const CHANGES = [
  '-A INPUT -s 192.0.2.1 -j DROP',
  '-t nat -A POSTROUTING -s 192.0.2.1 -j RETURN',
  'add rule inet bans c ip saddr 192.0.2.1 drop',
];

type Setup = readonly (readonly [command: string, input?: string])[];
const loading = ({ tool, load }: { tool: string; load: readonly string[] }): Setup =>
  load.map((script) => [tool, script]);

let lab: Lab;
let l2: Awaited<ReturnType<Lab['l2']>>;
let hosts = 0;
useLab(async (built) => {
  lab = built;
  l2 = await lab.l2('x');
});

test.each<[string, 'nft' | 'legacy', Setup, readonly number[]]>([
  ['iptables-nft', 'nft', [], [1, 1, 1]],
  ['iptables-legacy', 'legacy', [], [2, 2, 1]],
  ['both variants', 'nft', [['iptables-legacy --wait -A INPUT -j ACCEPT']], [3, 3, 1]],
  ["Docker's nftables table", 'nft', [['nft table ip docker-bridges { chain c {; }; }']], [1, 1, 2]],
  ['five more tables', 'nft', [...'abcde'].map((name) => [`nft add table inet ${name}`]), [2, 2, 1]],
  [
    'a native base chain in filter',
    'nft',
    [['nft table ip filter { chain c { type filter hook input priority 5; }; }']],
    [2, 2, 1],
  ],
  [
    'a misprinted rule',
    'nft',
    [[`nft table ip filter { ${FORWARD} tcp dport { 1, 2 } drop; }; }`]],
    [3, 2, 1],
  ],
  [
    'a restored table',
    'nft',
    [[`nft table ip filter { chain DOCKER {; }; ${FORWARD} ct state invalid drop; }; }`]],
    [9, 3, 1],
  ],
  ['kube-proxy in iptables-nft', 'nft', loading(iptablesServices(70, 'nft')), [3, 4, 1]],
  ['kube-proxy in iptables-legacy', 'legacy', loading(iptablesServices(1_000, 'legacy')), [5, 5, 1]],
  ['kube-proxy in nftables', 'nft', loading(nftablesServices(300)), [1, 1, 1]],
])('a foreign change starts few processes beside %s', async (_, variant, setup, expected) => {
  const host = await lab.host(`h${++hosts}`, { l2, address: `10.99.1.${20 + hosts}/24` });
  await runTool(host, 'nft table inet bans { chain c {; }; }');
  await runTool(host, `iptables-${variant} --wait -t nat -A POSTROUTING -s 192.0.2.9 -j RETURN`);
  for (const [command, input] of setup) await runTool(host, command, input);
  const watch = inNamespace(host.netns, () => RulesetWatch.open());
  onTestFinished(() => watch.close());
  const { firewall, commands } = firewallOn(host, variant, watch);
  const follow = async (): Promise<readonly string[]> => {
    await firewall.apply(CONFIG);
    await firewall.readForeignRules(4);
    return commands.splice(0);
  };
  await follow();

  const started: (readonly string[])[] = [];
  for (const change of CHANGES) {
    await runTool(host, change.startsWith('-') ? `iptables-${variant} --wait ${change}` : `nft ${change}`);
    started.push(await follow());
  }
  const counts = started.map(({ length }) => length);
  expect(counts, JSON.stringify(started, null, 2)).toEqual(expected);
  expect(await follow()).toEqual([]);
});
