/**
 * A table that protects containers, and what stands in for it if nft or the kernel refuses it. In this order:
 *
 * 1. A variant without the feature that may be the cause.
 * 2. The table that the kernel has from earlier, so that a failure cuts no traffic that was protected.
 * 3. Rules that keep the containers closed.
 */
import { TsflannelError } from '../../../lib/errors.ts';
import { parseNftRuleset } from '../../../linux/firewall/nft-chains.ts';
import type { Table, TableFamily, TableName } from '../../../linux/firewall/nft-description.ts';
import type { NftTables, TableClaim } from '../../../linux/firewall/nft-tables.ts';

export interface Installed<V> {
  readonly wrote: boolean;
  /** The variant that the kernel has now. */
  readonly variant: V | 'earlier' | 'closed';
  /** Why that is not the first variant; null if it is. */
  readonly error: unknown;
}

export class ProtectingTable {
  readonly claim: TableClaim;
  /** The text of the table, as `NftTables.list` gives it. */
  readonly list: () => Promise<string | null>;
  #isClosed = false;

  constructor(tables: NftTables, family: TableFamily, name: TableName) {
    this.claim = tables.claim(name, [family]);
    this.list = () => tables.list(family, name);
  }

  /** Installs the first variant that the kernel accepts. `tablesOf` describes a variant. */
  async set<V extends object>(
    variants: readonly [V, ...V[]],
    tablesOf: (variant: V) => readonly Table[],
    closed: readonly Table[],
  ): Promise<Installed<V>> {
    const { claim } = this;
    const [wanted = [], ...fallbacks] = variants.map(tablesOf);
    let wrote = await claim.set(wanted, ...fallbacks, ...(this.#isClosed ? [closed] : []));
    if (claim.choice === null && !this.#isClosed && !(await isWorkingTable(this.list))) {
      this.#isClosed = true;
      wrote = (await claim.set(wanted, ...fallbacks, closed)) || wrote;
    }
    const variant = claim.choice === null ? undefined : variants[claim.choice];
    if (variant !== undefined) this.#isClosed = false;
    return { wrote, variant: variant ?? (this.#isClosed ? 'closed' : 'earlier'), error: claim.error };
  }
}

/** Only a working table has a NAT chain, and a flushed one has no rules. One that exists while nft cannot list it is taken to work. */
export async function isWorkingTable(list: ProtectingTable['list']): Promise<boolean> {
  const text = await list().catch((error: unknown) => {
    if (!(error instanceof TsflannelError)) throw error;
    return '';
  });
  if (text === null) return false;
  return (
    text === '' ||
    (text.includes('type nat hook') && parseNftRuleset(text).some(({ rules }) => rules.length > 0))
  );
}
