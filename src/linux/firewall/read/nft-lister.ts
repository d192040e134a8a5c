/** Lists tables with nft, without kube-proxy's rules for Services, and without the tables that crash nft. */
import { isDeepStrictEqual } from 'node:util';
import { NFPROTO, type TableInfo } from '../../netlink/firewall/nftables.ts';
import { isCrash, output } from '../exec.ts';
import { KUBE_PROXY_TABLE, SERVICES_CHAIN } from '../kube-proxy.ts';
import { isIptablesTable, type NftChain, parseNftListing, parseNftRuleset } from '../nft/nft-chains.ts';
import { isOwnTable, TABLE_FAMILIES, type TableFamily } from '../nft/nft-description.ts';
import { terseListing } from '../nft/nft-text.ts';
import { isLarge, isLargeNat } from '../table-index.ts';
import type { Listings } from './listings.ts';
import type { ListedTables } from './ruleset.ts';

/** The most tables, besides iptables', that are listed one by one. With more, one process for all is cheaper. */
const LISTED_TABLES_MAX = 4;
/** Matches the table names that are safe to pass. nft parses its arguments as a script, so ";" could run a command. */
const PLAIN_NAME = /^[a-z_][\w./-]*$/i;
const NATIVE_BASE_CHAIN =
  /^\tchain (?!(PREROUTING|INPUT|OUTPUT|POSTROUTING) ).*\n(\t\tcomment .*\n)?\t\ttype /m;
/** Matches a rule with a remark, as which an old nft prints an extension that it cannot translate. */
const RULE_WITH_REMARK = /^\t\t[^"\n]*("[^"\n]*"[^"\n]*)*#/m;

export interface ListedTable extends ListedTables {
  /** Set if a remark may hide the verdict of a rule. */
  readonly hasRemarks?: boolean;
}

export class NftLister {
  readonly #listings: Listings;
  /** The tables on which nft has crashed. Each crash may leave a core dump, so a table is tried again only when its objects change. */
  #crashing: readonly TableInfo[] = [];

  constructor(listings: Listings) {
    this.#listings = listings;
  }

  /** Lists one table; null if there is none. Throws TsflannelError if nft cannot run. */
  async table(family: TableFamily, name: string): Promise<ListedTable | null> {
    const title = `${family} ${name}`;
    const info = this.#find(title);
    if (info === undefined && this.#listings.options.watch !== null) return null;
    if (info !== undefined && isLargeProxy(info)) return unlisted(title, 'skipped');
    if (info !== undefined && this.#crashes(info)) return unlisted(title, 'crashes');
    if (!PLAIN_NAME.test(name)) return unlisted(JSON.stringify(title), 'fails');

    try {
      const subject = { tool: 'nft', family, table: name } as const;
      const listed = await this.#listings.cached(title, subject, () => this.#list(family, name), Boolean);
      if (listed !== null) return listed;
      const isGone = info === undefined || this.#find(title)?.handle !== info.handle;
      return isGone ? null : unlisted(title, 'fails');
    } catch (error) {
      if (!isCrash(error)) throw error;
      if (info !== undefined) this.#crashing = [...this.#crashing, info];
      return unlisted(title, 'crashes');
    }
  }

  /**
   * Lists at least the wanted tables: one by one, so that a change costs only its table, or else all at once.
   * Throws TsflannelError.
   */
  async tables(isWanted: (table: TableInfo) => boolean): Promise<ListedTables> {
    if (this.#listings.options.watch === null) return await this.#all();

    const wanted = this.#tables().filter(isWanted);
    const others = wanted.filter((table) => !isIptablesTable(familyOf(table), table.name));
    if (others.length > LISTED_TABLES_MAX) return await this.#all();

    const listed = await this.#each(wanted);
    return listed.unlisted.some(({ why }) => why === 'fails') ? await this.#all() : listed;
  }

  /**
   * Whether nft has to list a table `nat` that is large. iptables reads the one with kube-proxy's rules, and
   * misses only native base chains.
   */
  async needsLargeNat(table: TableInfo): Promise<boolean> {
    const { run, options } = this.#listings;
    if (!options.hasServices) return false;

    const family = familyOf(table);
    const subject = { tool: 'nft', family, table: 'nat' } as const;
    return await this.#listings.cached(`hooks of ${family} nat`, subject, async () => {
      // Search the text, because parsing the tens of thousands of chains takes long.
      const listing = await output(run, ['nft', 'list', 'chains', family]);
      const chains = listing.split(/^table /m).find((each) => each.startsWith(`${family} nat `)) ?? '';
      return !chains.includes(`\tchain ${SERVICES_CHAIN} `) || NATIVE_BASE_CHAIN.test(chains);
    });
  }

  /** The chains of a family without their rules. nft can list them even if it crashes on a table's sets. */
  chains(family: TableFamily): Promise<readonly NftChain[]> {
    return this.#listings.cached(`chains of ${family}`, 'host', async () =>
      parseNftRuleset(await output(this.#listings.run, ['nft', 'list', 'chains', family])),
    );
  }

  /** Lists the ruleset, table by table if one is too large or crashes nft. */
  async #all(): Promise<ListedTables> {
    const { run, options } = this.#listings;
    const isHarmful = (table: TableInfo): boolean =>
      this.#crashes(table) || isLargeNat(table) || isLargeProxy(table);
    try {
      if (!this.#tables().some(isHarmful))
        return await this.#listings.cached('ruleset', 'host', async () => ({
          ...parseNftListing(await output(run, ['nft', '--terse', 'list', 'ruleset'])),
          unlisted: [],
        }));
    } catch (error) {
      // Without an index, the other tables cannot be named.
      if (!isCrash(error) || this.#tables().length === 0) throw error;
    }

    const needed: TableInfo[] = [];
    for (const table of this.#tables()) {
      if (options.watch !== null && isOwnTable(table.name)) continue;
      if (!isLargeNat(table) || (await this.needsLargeNat(table))) needed.push(table);
    }
    return await this.#each(needed);
  }

  async #each(tables: readonly TableInfo[]): Promise<ListedTables> {
    const parts: ListedTables[] = [];
    for (const table of tables) {
      const listed = await this.table(familyOf(table), table.name);
      if (listed !== null) parts.push(listed);
    }
    return {
      chains: parts.flatMap(({ chains }) => chains),
      unreadable: parts.flatMap(({ unreadable }) => unreadable),
      unlisted: parts.flatMap((part) => part.unlisted),
    };
  }

  /** Runs nft for one table; null if it fails. */
  async #list(family: TableFamily, name: string): Promise<ListedTable | null> {
    const { code, stdout } = await this.#listings.run(['nft', '--terse', terseListing(`${family} ${name}`)]);
    if (code !== 0) return null;

    const { chains, unreadable } = parseNftListing(stdout);
    return {
      // A terse listing begins with the tables of another family.
      chains: chains.filter((chain) => chain.family === family),
      unreadable,
      unlisted: [],
      hasRemarks: isIptablesTable(family, name) && RULE_WITH_REMARK.test(stdout),
    };
  }

  #tables(): readonly TableInfo[] {
    const tables = this.#listings.options.index.tables();
    this.#crashing = tables.filter((table) => this.#crashes(table));
    return tables;
  }

  #find(title: string): TableInfo | undefined {
    return this.#tables().find((table) => `${familyOf(table)} ${table.name}` === title);
  }

  #crashes(table: TableInfo): boolean {
    return this.#crashing.some((each) => isDeepStrictEqual(each, table));
  }
}

function isLargeProxy(table: TableInfo): boolean {
  return table.name === KUBE_PROXY_TABLE && isLarge(table);
}

function unlisted(table: string, why: ListedTables['unlisted'][number]['why']): ListedTables {
  return { chains: [], unreadable: [], unlisted: [{ table, why }] };
}

/** The name of a table's family. `TABLE_FAMILIES` has all that the kernel accepts. */
export function familyOf({ family }: TableInfo): TableFamily {
  return TABLE_FAMILIES.find((each) => NFPROTO[each] === family) ?? 'inet';
}
