/** Produces the output of `nft --terse list` without kube-proxy's rules for Services, and without the tables that crash nft. */
import { isDeepStrictEqual } from 'node:util';
import { NFPROTO, type TableInfo } from '../../netlink/firewall/nftables.ts';
import { type Exec, isCrash, output } from '../exec.ts';
import { KUBE_PROXY_TABLE, SERVICES_CHAIN } from '../kube-proxy.ts';
import { isLarge, type TableIndex } from '../table-index.ts';
import { unlistedTable } from './nft-chains.ts';
import { TABLE_FAMILIES } from './nft-description.ts';
import { terseListing } from './nft-text.ts';

/**
 * Matches the table names that are safe to pass. nft parses its arguments as a script, so a name with ";" could run a
 * command.
 */
const PLAIN_NAME = /^[a-z_][\w./-]*$/i;
const NATIVE_BASE_CHAIN =
  /^\tchain (?!(PREROUTING|INPUT|OUTPUT|POSTROUTING) ).*\n(\t\tcomment .*\n)?\t\ttype /m;

export class SelectiveNft {
  readonly #run: Exec;
  readonly #index: TableIndex;
  readonly #isSkipped: (table: TableInfo) => boolean;
  /** The tables on which nft has crashed. Each crash may leave a core dump, so a table is tried again only when its objects change. */
  #crashing: readonly TableInfo[] = [];

  /** `isSkipped` selects the tables that `listRuleset` leaves out when it has to list the tables one by one. */
  constructor(run: Exec, index: TableIndex, isSkipped: (table: TableInfo) => boolean) {
    this.#run = run;
    this.#index = index;
    this.#isSkipped = isSkipped;
  }

  /** Lists the ruleset, table by table if one is too large or crashes nft. Throws TsflannelError. */
  async listRuleset(): Promise<string> {
    const tables = this.#tables();
    try {
      if (this.#crashing.length === 0 && !tables.some((table) => isLargeProxy(table) || isLargeNat(table)))
        return await output(this.#run, ['nft', '--terse', 'list', 'ruleset']);
    } catch (error) {
      if (!isCrash(error)) throw error;
    }
    let listing = '';
    for (const table of this.#tables()) if (await this.#isNeeded(table)) listing += await this.#list(table);
    return listing;
  }

  /** Lists one table; null if there is no such table. Throws TsflannelError. */
  async listTable(family: string, name: string): Promise<string | null> {
    const table = this.#tables().find((each) => titleOf(each) === `${family} ${name}`);
    return table === undefined ? null : await this.#list(table);
  }

  async #isNeeded(table: TableInfo): Promise<boolean> {
    if (this.#isSkipped(table)) return false;
    if (!isLargeNat(table)) return true;
    // A large `nat` with kube-proxy's rules is read with iptables. List it here only if it has native base chains,
    // which iptables cannot see.
    const title = titleOf(table);
    const listing = await output(this.#run, ['nft', 'list', 'chains', ...title.split(' ', 1)]);
    const chains = listing.split(/^table /m).find((each) => each.startsWith(`${title} `)) ?? '';
    return !chains.includes(`\tchain ${SERVICES_CHAIN} `) || NATIVE_BASE_CHAIN.test(chains);
  }

  #tables(): readonly TableInfo[] {
    const tables = this.#index.tables();
    this.#crashing = tables.filter((table) => this.#crashes(table));
    return tables;
  }

  #crashes(table: TableInfo): boolean {
    return this.#crashing.some((each) => isDeepStrictEqual(each, table));
  }

  async #list(table: TableInfo): Promise<string> {
    const title = titleOf(table);
    // Return a stub for kube-proxy's table: its rules mean nothing without their sets, so only its existence matters.
    if (isLargeProxy(table)) return `table ${title} {\n\tchain services {\n\t}\n}\n`;
    if (this.#crashes(table)) return unlistedTable(title, 'crashes');
    if (!PLAIN_NAME.test(table.name)) return unlistedTable(JSON.stringify(title), 'fails');
    try {
      const { code, stdout } = await this.#run(['nft', '--terse', terseListing(title)]);
      if (code === 0) return stdout;
      const isGone = !this.#tables().some((each) => titleOf(each) === title && each.handle === table.handle);
      return isGone ? '' : unlistedTable(title, 'fails');
    } catch (error) {
      if (!isCrash(error)) throw error;
      this.#crashing = [...this.#crashing, table];
      return unlistedTable(title, 'crashes');
    }
  }
}

function isLargeProxy(table: TableInfo): boolean {
  return table.name === KUBE_PROXY_TABLE && isLarge(table);
}

export function isLargeNat(table: TableInfo): boolean {
  return /^ip6? nat$/.test(titleOf(table)) && isLarge(table);
}

function titleOf({ family, name }: TableInfo): string {
  return `${TABLE_FAMILIES.find((each) => NFPROTO[each] === family)} ${name}`;
}
