/**
 * Finds and removes the firewall rules that flannel has left on a host that we take over: the chains
 * FLANNEL-POSTRTG and FLANNEL-FWD, the rules of POSTROUTING and FORWARD that jump there or have flannel's
 * comment (0.16 to 0.19 had no chains), and the nftables tables flannel-ipv4 and flannel-ipv6.
 */

import { FAMILIES, type Family } from '../../../lib/net/ip.ts';
import { type Exec, runNft } from '../../../linux/firewall/exec.ts';
import {
  IPTABLES,
  NO_CHAINS,
  rulesOf,
  type SavedTables,
  transaction,
} from '../../../linux/firewall/iptables/iptables-text.ts';
import { runRestore } from '../../../linux/firewall/iptables/iptables-tool.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import type { RulesReader } from '../../../linux/firewall/read/rules-reader.ts';
import { FLANNEL_CHAINS } from '../rules/iptables/flannel-chains.ts';

/** The comment on flannel's rules. One rule of 0.16 to 0.19 has "flannel" instead of "flanneld". */
const COMMENT = /--comment "flanneld? (masq|forward)"/;
const MASQUERADE_RULE = /(^-A FLANNEL-POSTRTG|--comment "flanneld? masq") .*-j MASQUERADE/;

/** Removes flannel's rules, and resolves to whether there were any. */
export async function removeFlannelRules(run: Exec, reader: RulesReader): Promise<boolean> {
  let removed = false;
  for (const family of FAMILIES) {
    // flannel's image uses the node's variant of iptables, while the default in tsflannel's image is
    // iptables-nft.
    for (const suffix of reader.watch?.lacksLegacyTables() ? [''] : ['', '-legacy']) {
      const script = withdrawFlannel(await reader.variant(family, suffix));
      await restoreFlannel(run, reader, IPTABLES[family] + suffix, script);
      removed ||= script !== '';
    }
  }
  return (await removeFlannelTables(run, reader)) || removed;
}

/** Removes the tables of `EnableNFTables`, and resolves to whether there were any. */
export async function removeFlannelTables(run: Exec, reader: RulesReader): Promise<boolean> {
  let removed = false;
  for (const family of FAMILIES) {
    const { ip } = FAMILY_WORDS[family];
    if ((await reader.nft.table(ip, tableName(family))) === null) continue;
    await runNft(run, `delete table ${ip} ${tableName(family)}\n`);
    removed = true;
  }
  return removed;
}

/** Changes flannel's chains, and empties the cache: the watch misses some changes to `nat` in iptables-legacy. */
export async function restoreFlannel(
  run: Exec,
  reader: RulesReader,
  tool: string,
  script: string,
): Promise<void> {
  if (script !== '') await runRestore(run, tool, script).finally(() => reader.forget());
}

/** Whether any of flannel's rules masquerades. */
export async function hasFlannelMasquerade(reader: RulesReader): Promise<boolean> {
  for (const family of FAMILIES) {
    for (const suffix of ['', '-legacy']) {
      const nat = (await reader.variant(family, suffix)).tables.get('nat') ?? NO_CHAINS;
      if (nat.values().some(({ rules }) => rules.some((rule) => MASQUERADE_RULE.test(rule)))) return true;
    }
    const table = await reader.nft.table(FAMILY_WORDS[family].ip, tableName(family)).catch(() => null);
    if (table?.chains.some(({ rules }) => rules.some((rule) => /\bmasquerade\b/.test(rule)))) return true;
  }
  return false;
}

function tableName(family: Family): string {
  return `flannel-ipv${family}`;
}

/** The input for iptables-restore that removes flannel's rules; empty where there are none. */
export function withdrawFlannel({ tables }: SavedTables): string {
  return FLANNEL_CHAINS.map(({ table, parent, chain }) => {
    const chains = tables.get(table) ?? NO_CHAINS;
    // Turn each listed `-A` line into `-D`, because iptables needs the whole rule specification to delete it.
    const lines = rulesOf(chains, parent)
      .filter((rule) => rule.endsWith(` -j ${chain}`) || COMMENT.test(rule))
      .map((rule) => rule.replace(/^-A/, '-D'));
    if (chains.has(chain)) lines.push(`-F ${chain}`, `-X ${chain}`);
    return transaction(table, lines);
  }).join('');
}
