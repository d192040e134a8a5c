/**
 * Removes the firewall rules that flannel has left on a host that we take over: the chains FLANNEL-POSTRTG and
 * FLANNEL-FWD, the rules of POSTROUTING and FORWARD that jump there or have flannel's comment (0.16 to 0.19 had no
 * chains), and the nftables tables flannel-ipv4 and flannel-ipv6.
 */

import { FAMILIES } from '../../../lib/net/ip.ts';
import { type Exec, listTables, runNft, runRestore } from '../../../linux/firewall/exec.ts';
import {
  IPTABLES,
  NO_CHAINS,
  parseTables,
  rulesOf,
  transaction,
} from '../../../linux/firewall/iptables-text.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft-text.ts';
import type { RuleChanges } from '../../../linux/firewall/ruleset-watch.ts';
import { FLANNEL_CHAINS } from '../rules/iptables/flannel-chains.ts';

/** Matches the comment on flannel's rules. It begins with "flanneld", or "flannel" in one rule of 0.16 to 0.19. */
const COMMENT = /--comment "flanneld? (masq|forward)"/;

/** Removes flannel's rules, and resolves to whether there were any. */
export async function removeFlannelRules(
  run: Exec,
  watch: Pick<RuleChanges, 'lacksTable' | 'lacksLegacyTables'> | null = null,
): Promise<boolean> {
  let removed = false;
  for (const family of FAMILIES) {
    const tool = IPTABLES[family];
    // flannel's image uses the node's variant of iptables, while the default in tsflannel's image is iptables-nft.
    const variants = watch?.lacksLegacyTables() ? [tool] : [tool, `${tool}-legacy`];
    for (const variant of variants) if (await removeChains(run, variant)) removed = true;
    const name = `flannel-ipv${family}`;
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
  // The tool may not be installed, and fails on a host without IPv6. Neither host has such rules.
  const saved = await run([`${tool}-save`]).catch(() => null);
  const lines = saved?.code === 0 ? withdrawFlannel(saved.stdout) : '';
  await runRestore(run, tool, lines);
  return lines !== '';
}

/** The input for iptables-restore that removes flannel's rules; empty where there are none. */
export function withdrawFlannel(save: string): string {
  if (!COMMENT.test(save) && !FLANNEL_CHAINS.some(({ chain }) => save.includes(chain))) return '';
  const tables = parseTables(save);
  return FLANNEL_CHAINS.map(({ table, parent, chain }) => {
    const chains = tables.get(table) ?? NO_CHAINS;
    // iptables deletes a rule only in its full wording.
    const lines = rulesOf(chains, parent)
      .filter((rule) => rule.endsWith(` -j ${chain}`) || COMMENT.test(rule))
      .map((rule) => rule.replace(/^-A/, '-D'));
    if (chains.has(chain)) lines.push(`-F ${chain}`, `-X ${chain}`);
    return transaction(table, lines);
  }).join('');
}
