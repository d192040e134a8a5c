/** The snapshot of a host's firewall rules, which `RulesReader` returns and the inspection evaluates. Pure. */
import {
  type ChainTable,
  type IptablesLack,
  NO_CHAINS,
  type SavedTables,
} from '../iptables/iptables-text.ts';
import { usedVariant } from '../iptables/iptables-variant.ts';
import type { NftChain, NftListing } from '../nft/nft-chains.ts';

const QUOTE_CHARS_MAX = 120;
const NAMED_TABLES_MAX = 8;

export interface Ruleset {
  /** The tables of each variant of iptables that was read, in the order of `IPTABLES_VARIANTS`. A packet passes all. */
  readonly iptables: readonly ReadonlyMap<string, ChainTable>[];
  readonly nftables: readonly NftChain[];
  /** The tables of nftables that exist, but were too large to read, as in `ip kube-proxy`. */
  readonly skippedTables?: readonly string[];
  /** Why some rules may be missing; left out if all were read. */
  readonly unreadable?: string;
  /** Set if rules are missing because nft crashes on a table. */
  readonly hasNftCrashed?: true;
  /** The tables of iptables-nft that only nft can list. iptables-legacy may have others of the same names. */
  readonly nativeTables?: readonly string[];
  /** Why iptables cannot be used on this host; left out if it can. */
  readonly lacks?: IptablesLack;
}

/** What nft has listed of one or more tables. */
export interface ListedTables extends NftListing {
  /** The tables whose chains are missing, each by its family and name. */
  readonly unlisted: readonly { readonly table: string; readonly why: 'skipped' | 'crashes' | 'fails' }[];
}

/** The tables of the host's default variant of iptables, and whether that is usable. */
export interface UsualTables extends SavedTables {
  readonly lacks: IptablesLack | null;
  /** The tables that iptables cannot read and in which the agent needs no chain. nft's listing of them is used. */
  readonly nativeTables: readonly string[];
}

/** Joins the listings of nft, of the default variant of iptables, and of its other variants. */
export function rulesetOf(nft: ListedTables, usual: UsualTables, others: readonly SavedTables[]): Ruleset {
  const { nativeTables, lacks } = usual;
  const variants = [usual, ...others];
  const skippedTables = nft.unlisted.filter(({ why }) => why === 'skipped').map(({ table }) => table);
  // The table nat is never evaluated.
  const incompatible = variants
    .flatMap(({ unreadable }) => unreadable)
    .find((table) => table !== 'nat' && !nativeTables.includes(table));
  const unreadable =
    whyIncomplete(nft) ??
    (incompatible && `iptables cannot list its table ${incompatible}, which has native nftables rules`);
  // What the default variant lacks does not matter if Docker or the kubelet uses the other, because the agent does too.
  const isUsed = usedVariant(variants, ({ tables }) => tables.get('filter') ?? NO_CHAINS) === usual;

  return {
    iptables: variants.map(({ tables }) => tables),
    nftables: nft.chains,
    ...(skippedTables.length > 0 && { skippedTables }),
    ...(nativeTables.length > 0 && { nativeTables }),
    ...(unreadable && { unreadable }),
    ...(nft.unlisted.some(({ why }) => why === 'crashes') && { hasNftCrashed: true }),
    ...(lacks !== null && isUsed && { lacks }),
  };
}

/** Why chains may be missing from a listing, except those that were skipped on purpose; null if none is. */
export function whyIncomplete({ unlisted, unreadable: [line] }: ListedTables): string | null {
  const failed = unlisted.filter(({ why }) => why !== 'skipped').slice(0, NAMED_TABLES_MAX);
  if (failed.length > 0) return failed.map(({ table, why }) => `nft ${why} on the table ${table}`).join('; ');
  if (line === undefined) return null;
  return `"nft list ruleset" has the unknown line "${line.slice(0, QUOTE_CHARS_MAX)}"`;
}
