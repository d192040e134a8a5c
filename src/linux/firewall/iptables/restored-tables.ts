/**
 * Reads iptables tables that were restored from a saved `nft list ruleset`, as at a boot with /etc/nftables.conf.
 * Their conntrack matches come back as native nftables rules, and one such rule makes iptables-save leave out the
 * whole table. iptables can still change that table and list its other chains, so Docker keeps working. This module
 * rebuilds the table's listing chain by chain, so that tsflannel keeps working too.
 */
import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, isCrash } from '../exec.ts';
import { isOfIptables, type NftChain, parseNftListing } from '../nft/nft-chains.ts';
import { FAMILY_WORDS, terseListing } from '../nft/nft-text.ts';
import { incompatibleTables, transaction } from './iptables-text.ts';
import { asIptablesRule } from './native-rule.ts';

/**
 * The line that precedes a rebuilt table, some of whose rules may be native although they look like those of
 * iptables.
 */
export const REBUILT_NOTE = "# Rebuilt from nft's listing";

/**
 * The tables that may be rebuilt. `filter` is first, because its chains show whether the host uses iptables at all.
 * Native rules in `nat` are read from nft.
 */
const TABLES = ['filter', 'raw', 'mangle', 'security'];
/**
 * The most chains that a rebuilt table may have, because listing each chain starts a process. A table with more
 * stays unreadable.
 */
const CHAINS_MAX = 256;
const PLAIN_NAME = /^\w[\w.-]*$/;
/**
 * Matches a chain that shows that the host uses iptables. Without one, the tables are the administrator's
 * native ones, and get no iptables rule.
 */
const CHAIN_OF_IPTABLES = /^:(TSFLANNEL-|DOCKER )/m;

/**
 * Adds the rebuilt tables to `saved`, the output of `${tool}-save`. A table that cannot be rebuilt stays
 * incompatible.
 */
export async function withRestoredTables(
  run: Exec,
  family: Family,
  tool: string,
  saved: string,
): Promise<string> {
  const incompatible = incompatibleTables(saved);
  let completed = saved;
  for (const table of TABLES.filter((name) => incompatible.includes(name))) {
    const chains = await listChains(run, `${FAMILY_WORDS[family].ip} ${table}`);
    const declarations = chains.map(({ name, policy }) => `:${name} ${policy?.toUpperCase() ?? '-'}`);
    const usesIptables = [completed, ...declarations].some((text) => CHAIN_OF_IPTABLES.test(text));
    if (!usesIptables || !canRebuild(chains)) continue;

    let lines = declarations;
    for (const chain of chains) lines = lines.concat(await listRules(run, tool, chain));

    const remark = new RegExp(`^# Table \`${table}' is incompatible.*\n?`, 'm');
    completed = completed.replace(remark, () => `${REBUILT_NOTE}\n${transaction(table, lines)}`);
  }
  return completed;
}

/** The chains of a table as nft lists them; none unless nft shows every rule. */
async function listChains(run: Exec, table: string): Promise<readonly NftChain[]> {
  try {
    const { code, stdout } = await run(['nft', '--terse', terseListing(table)]);
    const { chains, unreadable } = parseNftListing(stdout);
    // An old nft prints an extension that it cannot translate as a remark, which hides the rule's verdict.
    const hidesRules = /^\t\t[^"\n]*("[^"\n]*"[^"\n]*)*#/m.test(stdout);
    return code === 0 && unreadable.length === 0 && !hidesRules ? chains : [];
  } catch (error) {
    if (isCrash(error)) return [];
    throw error;
  }
}

function canRebuild(chains: readonly NftChain[]): boolean {
  return (
    chains.length > 0 &&
    chains.length <= CHAINS_MAX &&
    chains.every((chain) => PLAIN_NAME.test(chain.name) && (chain.policy === null || isOfIptables(chain)))
  );
}

/** The rules as iptables lists them, or else as a translation of nft's listing. */
async function listRules(
  run: Exec,
  tool: string,
  { table, name, rules }: NftChain,
): Promise<readonly string[]> {
  if (rules.length === 0) return [];

  const { code, stdout } = await run([tool, '-t', table, '-S', name]);
  if (code === 0) return stdout.split('\n').filter((line) => line.startsWith('-A '));
  return rules.map((rule) => asIptablesRule(name, rule));
}
