/**
 * The firewall rules that flannel leaves on a host, and how they go once ours stand: the chains FLANNEL-POSTRTG and
 * FLANNEL-FWD, the rules of POSTROUTING and FORWARD that lead there or have flannel's comment (0.16 to 0.19 had no chains),
 * and the tables flannel-ipv4 and flannel-ipv6 of nftables. Only on a host that is taken over from flannel. Changes nothing
 * else, and nothing at all where there is none of them.
 */
import { FAMILIES, type Family } from '../net/ip.ts';
import { type Exec, output } from './exec.ts';
import { NO_CHAINS, parseTables, rulesOf } from './iptables-save.ts';

const CHAINS = [
  { table: 'nat', parent: 'POSTROUTING', chain: 'FLANNEL-POSTRTG' },
  { table: 'filter', parent: 'FORWARD', chain: 'FLANNEL-FWD' },
] as const;
/** The comment on flannel's rules. In one rule of 0.16 to 0.19 its first word is "flannel". */
const COMMENT = /--comment "flanneld? (masq|forward)"/;

/** Removes flannel's rules, and resolves to whether there were any. */
export async function removeFlannelRules(run: Exec): Promise<boolean> {
  let removed = false;
  for (const family of FAMILIES) {
    const lines = withdrawFlannel(await saved(run, family));
    if (lines !== '') await output(run, [`${tool(family)}-restore`, '--noflush', '--wait=5'], lines);
    const table = `table ${family === 4 ? 'ip' : 'ip6'} flannel-ipv${family}`;
    const { stdout } = await run(['nft', 'list', 'tables']);
    const hasTable = stdout.split('\n').includes(table);
    if (hasTable) await output(run, ['nft', '-f', '-'], `delete ${table}\n`);
    removed ||= hasTable || lines !== '';
  }
  return removed;
}

/** The input for iptables-restore that removes flannel's rules; empty where there are none. */
export function withdrawFlannel(save: string): string {
  const tables = parseTables(save);
  return CHAINS.map(({ table, parent, chain }) => {
    const chains = tables.get(table) ?? NO_CHAINS;
    // iptables deletes a rule only in its full wording.
    const lines = rulesOf(chains, parent)
      .filter((rule) => rule.endsWith(` -j ${chain}`) || COMMENT.test(rule))
      .map((rule) => rule.replace(/^-A/, '-D'));
    if (chains.has(chain)) lines.push(`-F ${chain}`, `-X ${chain}`);
    return lines.length === 0 ? '' : `*${table}\n${lines.join('\n')}\nCOMMIT\n`;
  }).join('');
}

/**
 * The output of iptables-save or ip6tables-save; empty if it fails, as on a host without IPv6 and so without such rules.
 */
async function saved(run: Exec, family: Family): Promise<string> {
  const { code, stdout } = await run([`${tool(family)}-save`]);
  return code === 0 ? stdout : '';
}

function tool(family: Family): string {
  return family === 4 ? 'iptables' : 'ip6tables';
}
