/**
 * The one reader of firewall rules that other programs have written. `read` returns all that a packet meets. A firewall
 * pass needs less and must not wait for the rest, so it asks for single parts of that snapshot.
 *
 * With a watch, each part is kept until its rules change, so a change costs one listing however many callers follow it.
 * All methods throw TsflannelError if a tool is missing or fails, unless they say otherwise.
 */
import type { Family } from '../../../lib/net/ip.ts';
import { NFPROTO, type TableInfo } from '../../netlink/firewall/nftables.ts';
import { type Exec, exec } from '../exec.ts';
import { type ChainTable, IPTABLES, NO_TABLES, type SavedTables } from '../iptables/iptables-text.ts';
import { IPTABLES_VARIANTS } from '../iptables/iptables-variant.ts';
import { ListingCache } from '../listing-cache.ts';
import { isIptablesTable } from '../nft/nft-chains.ts';
import { isOwnTable, SCOPE_TABLE } from '../nft/nft-description.ts';
import type { RuleChanges } from '../ruleset-watch.ts';
import { HOST_TABLES, isLargeNat, NO_INDEX, nftTablesOf } from '../table-index.ts';
import { readUsual, readVariant } from './iptables-reader.ts';
import { listNatChain, type Variant } from './iptables-tables.ts';
import { type ListingOptions, Listings } from './listings.ts';
import { familyOf, NftLister } from './nft-lister.ts';
import { type Ruleset, rulesetOf, type UsualTables } from './ruleset.ts';

export class RulesReader {
  /** Null if every call runs the tools. */
  readonly watch: RuleChanges | null;
  /** Lists single tables of nftables. */
  readonly nft: NftLister;
  readonly #listings: Listings;

  /**
   * With a watch, the reader may leave out tsflannel's nftables tables and kube-proxy's Services, which are large and
   * change often. Without one it leaves out only the endpoints of Services.
   */
  constructor(run: Exec, watch: RuleChanges | null, more: Partial<ListingOptions> = {}) {
    const defaults = { index: watch ?? NO_INDEX, cache: new ListingCache(), hasServices: watch === null };
    this.watch = watch;
    this.#listings = new Listings({ exec: run, watch, ...defaults, ...more });
    this.nft = new NftLister(this.#listings);
  }

  /** A reader with the same cache that also reads the addresses and ports of Services. */
  withServices(): RulesReader {
    const { options } = this.#listings;
    return new RulesReader(options.exec, options.watch, { ...options, hasServices: true });
  }

  /** All rules that a packet of this family meets. */
  read(family: Family): Promise<Ruleset> {
    return this.#listings.cached(`IPv${family}`, 'host', async () => {
      const usual = await this.iptables(family);
      const others = this.#showsAllVariants(family, usual) ? [] : await this.bothVariants(family);
      const needed = await this.#neededOfNft(family, usual, others);
      return rulesetOf(await this.nft.tables(needed), usual, others);
    });
  }

  /** The tables of the host's default variant of iptables; none if it is not installed and not needed. */
  iptables(family: Family): Promise<UsualTables> {
    return readUsual(this.#variant(family, ''));
  }

  /** The tables of one of `IPTABLES_VARIANTS`; none if it is not installed, or fails. */
  variant(family: Family, suffix: string): Promise<SavedTables> {
    return readVariant(this.#variant(family, suffix)).catch(() => NO_TABLES);
  }

  /** The tables of iptables-legacy and of iptables-nft. Other programs may use the one that is not the default. */
  bothVariants(family: Family): Promise<readonly SavedTables[]> {
    return Promise.all(IPTABLES_VARIANTS.slice(1).map((suffix) => this.variant(family, suffix)));
  }

  /** One chain of the table `nat`, never from the cache. The result is empty if the chain is missing. */
  natChain(tool: string, chain: string): Promise<ChainTable> {
    return listNatChain(this.#listings.run, tool, chain);
  }

  /** Empties the cache, after a change that the watch does not notice. */
  forget(): void {
    this.#listings.options.cache.clear();
  }

  #variant(family: Family, suffix: string): Variant {
    return { listings: this.#listings, nft: this.nft, family, tool: IPTABLES[family] + suffix };
  }

  /** Whether the kernel has tables of no other variant than the one that was read. */
  #showsAllVariants(family: Family, { tables, unreadable }: SavedTables): boolean {
    if (this.watch === null) return false;
    const inUse = [nftTablesOf(this.watch, family), this.watch.legacyTables(family)].filter(
      ({ length }) => length > 0,
    );
    return inUse.length === 0 || (inUse.length === 1 && tables.size + unreadable.length > 0);
  }

  /** Selects the foreign tables that nft has to list. iptables' are among them if they may have native parts. */
  async #neededOfNft(
    family: Family,
    usual: UsualTables,
    others: readonly SavedTables[],
  ): Promise<(table: TableInfo) => boolean> {
    const variants = [usual, ...others];
    const ofIptables = this.watch === null ? [] : nftTablesOf(this.watch, family);
    const largeNat = ofIptables.find(isLargeNat);
    const needsNat = largeNat === undefined || (await this.nft.needsLargeNat(largeNat));
    // Beside a large `nat` the tables are listed one by one, and iptables then does not warn of native base chains.
    const isPlain =
      largeNat === undefined &&
      usual.lacks === null &&
      ofIptables.every(({ name }) => variants.some(({ tables }) => tables.has(name))) &&
      variants.every((each) => [...each.unreadable, ...each.withNativeHooks, ...each.rebuilt].length === 0);

    return (table) => {
      if (!isIptablesTable(familyOf(table), table.name)) return isForeignTable(table);
      return !isPlain && table.family === NFPROTO[family] && (table.name !== 'nat' || needsNat);
    };
  }
}

export function isForeignTable({ name }: TableInfo): boolean {
  return !isOwnTable(name) && !name.startsWith(SCOPE_TABLE);
}

/** Reads the rules of this host again for each call, tsflannel's among them. */
export const HOST_RULES: RulesReader = new RulesReader(exec, null, { index: HOST_TABLES });
