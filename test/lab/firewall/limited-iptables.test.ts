/** Hosts on which iptables cannot do all that the firewall asks of it, on a real kernel. */
import { beforeEach, expect, test } from 'vitest';
import type { Exec } from '../../../src/linux/firewall/exec.ts';
import type { Host } from '../lab.ts';
import { useLab } from '../use-lab.ts';
import { firewallOn, labConfig, MEMBERS, runTool, toolsOf } from './lab-firewall.ts';

const CONFIG = labConfig('10.5.1.0/24', MEMBERS);

let host: Host;
useLab(async (lab) => {
  host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
});
beforeEach(() => runTool(host, 'nft flush ruleset'));

test('without the conntrack match all other rules are installed, once', async () => {
  const stderr = 'Warning: Extension conntrack revision 0 not supported, missing kernel module?';
  const tools: Exec = async (argv, input) =>
    input?.includes('-m conntrack') ? { code: 4, stdout: '', stderr } : toolsOf(host, 'nft')(argv, input);
  const { firewall } = firewallOn(host, 'nft', null, null, tools);
  expect([await firewall.apply(CONFIG), await firewall.apply(CONFIG)]).toEqual(['updated', 'unchanged']);
  const rules = await runTool(host, 'iptables-save');
  expect(rules).toContain('-s 10.5.0.0/16 -d 10.5.1.0/25 -j ACCEPT');
  expect(rules).toContain('-o eth+ -j DROP');
});

test('a filter table with native nftables rules is named and left unchanged', async () => {
  const native =
    'table ip filter { chain INPUT { type filter hook input priority 0; ct state new accept; }; }\n';
  await runTool(host, 'nft -f -', native);
  const before = await runTool(host, 'nft list table ip filter');
  const { firewall } = firewallOn(host);
  await firewall.apply(CONFIG);
  expect(firewall.problems).toMatchObject([
    { code: 'iptables-table-incompatible', fix: expect.stringContaining('nft list table ip filter') },
  ]);
  expect(await runTool(host, 'nft list table ip filter')).toBe(before);
});
