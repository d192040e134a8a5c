/**
 * Reads iptables tables that were restored from a saved `nft list ruleset`, as at a boot with /etc/nftables.conf.
 * Their conntrack matches come back as native nftables rules, and one such rule makes iptables-save leave out the
 * whole table. iptables can still change that table and list its other chains, so Docker keeps working. This module
 * rebuilds the table chain by chain, so that tsflannel keeps working too.
 */
import { type ChainTable, NO_CHAINS, type SavedTables } from '../iptables/iptables-text.ts';
import { runIptables } from '../iptables/iptables-tool.ts';
import { asIptablesRule } from '../iptables/native-rule.ts';
import { isOfIptables, type NftChain } from '../nft/nft-chains.ts';
import { FAMILY_WORDS } from '../nft/nft-text.ts';
import type { Variant } from './iptables-tables.ts';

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
/** Matches the chain names that iptables cannot take for an option. */
const PLAIN_CHAIN = /^\w[\w.-]*$/;
/**
 * Matches a chain that shows that the host uses iptables. Without one, the tables are the administrator's
 * native ones, and get no iptables rule.
 */
const CHAIN_OF_IPTABLES = /^(TSFLANNEL-|DOCKER$)/;

/** Adds the rebuilt tables to `saved`. A table that cannot be rebuilt stays unreadable. */
export async function withRestoredTables(variant: Variant, saved: SavedTables): Promise<SavedTables> {
  const { listings, nft, family, tool } = variant;
  const tables = new Map(saved.tables);
  const rebuilt: string[] = [];

  for (const table of TABLES.filter((name) => saved.unreadable.includes(name))) {
    const listed = await nft.table(FAMILY_WORDS[family].ip, table);
    if (listed === null || listed.unreadable.length > 0 || listed.hasRemarks) continue;
    const { chains } = listed;
    const names = [...tables.values().flatMap((each) => each.keys()), ...chains.map(({ name }) => name)];
    if (!names.some((name) => CHAIN_OF_IPTABLES.test(name)) || !canRebuild(chains)) continue;

    const subject = { tool: 'iptables', table } as const;
    tables.set(
      table,
      await listings.cached(`${tool} rebuilt ${table}`, subject, () => rebuild(variant, chains)),
    );
    rebuilt.push(table);
  }
  return {
    ...saved,
    tables,
    rebuilt,
    unreadable: saved.unreadable.filter((name) => !rebuilt.includes(name)),
  };
}

function canRebuild(chains: readonly NftChain[]): boolean {
  return (
    chains.length > 0 &&
    chains.length <= CHAINS_MAX &&
    chains.every((chain) => PLAIN_CHAIN.test(chain.name) && (chain.policy === null || isOfIptables(chain)))
  );
}

async function rebuild(variant: Variant, chains: readonly NftChain[]): Promise<ChainTable> {
  const table = new Map(NO_CHAINS);
  for (const chain of chains)
    table.set(chain.name, {
      policy: chain.policy?.toUpperCase() ?? '-',
      rules: await listRules(variant, chain),
    });
  return table;
}

/** The rules as iptables lists them, or else as a translation of nft's listing. */
async function listRules(
  { listings, tool }: Variant,
  { table, name, rules }: NftChain,
): Promise<readonly string[]> {
  if (rules.length === 0) return [];

  const { code, stdout } = await runIptables(listings.run, tool, [tool, '-t', table, '-S', name]);
  if (code === 0) return stdout.split('\n').filter((line) => line.startsWith('-A '));
  return rules.map((rule) => asIptablesRule(name, rule));
}
