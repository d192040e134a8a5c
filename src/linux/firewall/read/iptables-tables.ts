/**
 * Lists the tables of one variant of iptables. That takes one iptables-save, unless it stops at a native rule, or the
 * table `nat` is large: with thousands of Kubernetes Services it takes seconds, and starts again whenever an endpoint
 * changes meanwhile. The tables are then listed one by one.
 */
import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, isRefusal, output, stdoutOf } from '../exec.ts';
import {
  type ChainTable,
  FLANNEL_NAT_CHAIN,
  IPTABLES,
  NO_CHAINS,
  NO_TABLES,
  parseChains,
  parseSaved,
  type SavedTables,
  transaction,
} from '../iptables/iptables-text.ts';
import { isUnparsed, RESTORE_OPTIONS, runIptables, variantOf } from '../iptables/iptables-tool.ts';
import { leadsToEndpoints, SERVICES_CHAIN } from '../kube-proxy.ts';
import { isLarge, nftTablesOf } from '../table-index.ts';
import type { Listings } from './listings.ts';
import type { NftLister } from './nft-lister.ts';

const NAT_HOOKS = ['PREROUTING', 'INPUT', 'OUTPUT', 'POSTROUTING'];
/**
 * Matches the chain to which a rule jumps, and also the targets in `TARGET`, which need no option and so end
 * a rule too.
 */
const JUMP = /(?<= -[jg] )[^\s"]+$/gm;
const TARGET = /^(ACCEPT|DROP|RETURN|MASQUERADE|REDIRECT|LOG|NFLOG|TRACE|FULLCONENAT)$/;

/** One variant of iptables, and the means to read it. */
export interface Variant {
  readonly listings: Listings;
  readonly nft: NftLister;
  readonly family: Family;
  /** `iptables` or `ip6tables`, and one of `IPTABLES_VARIANTS`. */
  readonly tool: string;
}

/** The tables as iptables prints them. Throws TsflannelError. */
export async function listVariant({ listings, family, tool }: Variant): Promise<SavedTables> {
  const saved = (await listBesideLargeNat(listings, family, tool)) ?? (await save(listings, tool));
  if (saved !== null) return saved;

  const tables = nftTablesOf(listings.options.index, family);
  if (tables.length === 0) return parseSaved(await output(listings.run, [`${tool}-save`])); // to report its error
  return await listEach(tables, (table) => listTable(listings, tool, table));
}

/** Runs iptables-save; null if that stops at a rule. */
function save(listings: Listings, tool: string): Promise<SavedTables | null> {
  return listings.cached(`${tool}-save`, 'iptables', async () => {
    const argv = [`${tool}-save`];
    const result = await runIptables(listings.run, tool, argv);
    return isUnparsed(result) ? null : parseSaved(stdoutOf(argv, result));
  });
}

/** The tables of a variant whose table `nat` is large; null if iptables-save has to run. */
async function listBesideLargeNat(
  listings: Listings,
  family: Family,
  tool: string,
): Promise<SavedTables | null> {
  const { index } = listings.options;
  const variants = { '-legacy': index.legacyTables(family), '-nft': nftTablesOf(index, family) };
  const hasLargeNat = (variant: keyof typeof variants): boolean =>
    variants[variant].some((table) => table.name === 'nat' && isLarge(table));
  if (!hasLargeNat('-legacy') && !hasLargeNat('-nft')) return null;

  try {
    const variant = await variantOf(listings.askIptables, tool);
    if (!hasLargeNat(variant)) return null;
    const exact = IPTABLES[family] + variant;
    return await listEach(variants[variant], (table) =>
      table === 'nat' ? listNat(listings, exact) : listTable(listings, exact, table),
    );
  } catch (error) {
    // Either a chain was just deleted, or `nat` has native nftables rules, which iptables-save reports.
    if (isRefusal(error)) return null;
    throw error;
  }
}

async function listEach(
  names: readonly { readonly name: string }[],
  list: (table: string) => Promise<ChainTable | null>,
): Promise<SavedTables> {
  const tables = new Map<string, ChainTable>();
  const unreadable: string[] = [];
  for (const { name } of names) {
    const chains = await list(name);
    if (chains === null) unreadable.push(name);
    else tables.set(name, chains);
  }
  return { ...NO_TABLES, tables, unreadable };
}

/** Lists one table; null if iptables cannot read it. */
function listTable(listings: Listings, tool: string, table: string): Promise<ChainTable | null> {
  // iptables-nft-save fetches the rules of all tables even with `-t`.
  const argv = tool.endsWith('-legacy') ? [`${tool}-save`, '-t', table] : [tool, '-t', table, '-S'];
  return listings.cached(argv.join(' '), { tool: 'iptables', table }, async () => {
    const result = await runIptables(listings.run, tool, argv);
    if (isUnparsed(result) || result.stderr.includes('is incompatible')) return null;
    return parseChains(stdoutOf(argv, result));
  });
}

/**
 * Lists `nat` by following the jumps from the built-in chains, and flannel's chain. Those of kube-proxy that are
 * not needed stay empty, and what only they lead to is left out.
 */
function listNat(listings: Listings, tool: string): Promise<ChainTable> {
  const { run, options } = listings;
  const isSkipped = options.hasServices ? leadsToEndpoints : (chain: string) => chain === SERVICES_CHAIN;

  return listings.cached(`${tool} nat`, { tool: 'iptables', table: 'nat' }, async () => {
    const nat = new Map(NO_CHAINS);
    for (let level = NAT_HOOKS; level.length > 0;) {
      // iptables-restore lists all chains of a level at once, and changes nothing.
      const argv = [`${tool}-restore`, ...RESTORE_OPTIONS];
      const commands = level.map((chain) => `-S ${chain}`);
      const result = await runIptables(run, tool, argv, transaction('nat', commands));
      const listing = stdoutOf(argv, result);
      for (const [name, chain] of parseChains(listing)) nat.set(name, chain);
      const next = [...new Set(listing.match(JUMP))].filter((name) => !TARGET.test(name) && !nat.has(name));
      for (const name of next) nat.set(name, { policy: '-', rules: [] });
      level = next.filter((name) => !isSkipped(name));
    }
    if (nat.has(FLANNEL_NAT_CHAIN)) return nat;
    return new Map([...nat, ...(await listNatChain(run, tool, FLANNEL_NAT_CHAIN))]);
  });
}

/** Lists one chain of `nat`. The result is empty if the chain is missing. */
export async function listNatChain(run: Exec, tool: string, chain: string): Promise<ChainTable> {
  try {
    const argv = [tool, '--wait=5', '-t', 'nat', '-S', chain];
    return parseChains(stdoutOf(argv, await runIptables(run, tool, argv)));
  } catch (error) {
    // Some versions of iptables-nft call a missing chain incompatible.
    if (/No chain|is incompatible/.test(String(error))) return NO_CHAINS;
    throw error;
  }
}
