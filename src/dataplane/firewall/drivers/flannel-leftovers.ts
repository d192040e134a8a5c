/**
 * Finds and removes the firewall rules that flannel has left on a host that we take over: the chains
 * FLANNEL-POSTRTG and FLANNEL-FWD, the rules of POSTROUTING and FORWARD that jump there or have flannel's
 * comment (0.16 to 0.19 had no chains), and the nftables tables flannel-ipv4 and flannel-ipv6.
 */

import { FAMILIES, type Family } from '../../../lib/net/ip.ts';
import { type Exec, listTables, runNft, runRestore } from '../../../linux/firewall/exec.ts';
import {
  IPTABLES,
  NO_CHAINS,
  parseTables,
  rulesOf,
  transaction,
} from '../../../linux/firewall/iptables/iptables-text.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import type { RuleChanges } from '../../../linux/firewall/ruleset-watch.ts';
import { FLANNEL_CHAINS } from '../rules/iptables/flannel-chains.ts';

/** The comment on flannel's rules. One rule of 0.16 to 0.19 has "flannel" instead of "flanneld". */
const COMMENT = /--comment "flanneld? (masq|forward)"/;
const MASQUERADE_RULE = /(^-A FLANNEL-POSTRTG|--comment "flanneld? masq") .*-j MASQUERADE/m;

/** Removes flannel's rules, and resolves to whether there were any. */
export async function removeFlannelRules(
  run: Exec,
  watch: Pick<RuleChanges, 'lacksTable' | 'lacksLegacyTables'> | null = null,
): Promise<boolean> {
  let removed = false;
  for (const family of FAMILIES) {
    const tool = IPTABLES[family];
    // flannel's image uses the node's variant of iptables, while the default in tsflannel's image is
    // iptables-nft.
    const variants = watch?.lacksLegacyTables() ? [tool] : [tool, `${tool}-legacy`];
    for (const variant of variants) if (await removeChains(run, variant)) removed = true;
  }
  return (await removeFlannelTables(run, watch)) || removed;
}

/** Removes the tables of `EnableNFTables`, and resolves to whether there were any. */
export async function removeFlannelTables(
  run: Exec,
  watch: Pick<RuleChanges, 'lacksTable'> | null,
): Promise<boolean> {
  let removed = false;
  for (const family of FAMILIES) {
    const name = tableName(family);
    if (watch?.lacksTable(family, name)) continue;
    const { ip } = FAMILY_WORDS[family];
    const hasTable = (await listTables(run)).includes(`${ip} ${name}`);
    if (hasTable) await runNft(run, `delete table ${ip} ${name}\n`);
    removed ||= hasTable;
  }
  return removed;
}

/** Removes flannel's rules from one variant of iptables, and resolves to whether there were any. */
async function removeChains(run: Exec, tool: string): Promise<boolean> {
  const lines = withdrawFlannel(await listRules(run, [`${tool}-save`]));
  await runRestore(run, tool, lines);
  return lines !== '';
}

/** Whether any of flannel's rules masquerades. */
export async function hasFlannelMasquerade(run: Exec): Promise<boolean> {
  for (const family of FAMILIES) {
    for (const tool of [IPTABLES[family], `${IPTABLES[family]}-legacy`])
      if (MASQUERADE_RULE.test(await listRules(run, [`${tool}-save`]))) return true;
    const table = await listRules(run, ['nft', 'list', 'table', FAMILY_WORDS[family].ip, tableName(family)]);
    if (/\bmasquerade\b/.test(table)) return true;
  }
  return false;
}

function tableName(family: Family): string {
  return `flannel-ipv${family}`;
}

/**
 * The output of a listing command. Empty if the host lacks the tool, the address family or the table, and so
 * has no such rules.
 */
async function listRules(run: Exec, command: readonly string[]): Promise<string> {
  const listed = await run(command).catch(() => null);
  return listed?.code === 0 ? listed.stdout : '';
}

/** The input for iptables-restore that removes flannel's rules; empty where there are none. */
export function withdrawFlannel(save: string): string {
  if (!COMMENT.test(save) && !FLANNEL_CHAINS.some(({ chain }) => save.includes(chain))) return '';

  const tables = parseTables(save);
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
