/**
 * Installs an nftables table that protects containers. If nft or the kernel rejects it, the fallbacks are, in order:
 *
 * 1. A variant without the feature that may be the cause.
 * 2. The table that the kernel has from earlier, so that a failure cuts no traffic that was protected.
 * 3. Rules that block the containers' traffic.
 */

import type { Table, TableFamily, TableName } from '../../../linux/firewall/nft/nft-description.ts';
import type { NftTables, TableClaim } from '../../../linux/firewall/nft/nft-tables.ts';
import type { TableContent } from '../../../linux/firewall/nft/table-content.ts';
import { combine, type Outcome } from '../../../linux/firewall/outcome.ts';

export interface Installed<V> {
  readonly outcome: Outcome;
  /** The variant that the kernel has now. */
  readonly variant: V | 'earlier' | 'closed';
  /** Why the first variant was refused; null if the kernel has it. */
  readonly error: unknown;
}

export class ProtectingTable {
  readonly claim: TableClaim;
  #isClosed = false;

  constructor(tables: NftTables, family: TableFamily, name: TableName) {
    this.claim = tables.claim(name, [family]);
  }

  /** Installs the first variant that the kernel accepts. `tablesOf` must be pure, because a repair may call it later. */
  async set<V extends object>(
    variants: readonly [V, ...V[]],
    tablesOf: (variant: V) => readonly Table[],
    closed: readonly Table[],
  ): Promise<Installed<V>> {
    const { claim } = this;
    const [whole, ...reduced] = variants;
    const wanted = tablesOf(whole);
    const fallbacks = reduced.map((variant) => () => tablesOf(variant));
    let outcome = await claim.set(wanted, ...fallbacks, ...(this.#isClosed ? [closed] : []));

    // Every variant was refused, and the kernel has no earlier table that could stay.
    if (claim.choice === null && !this.#isClosed && !isWorking(await claim.inspect())) {
      this.#isClosed = true;
      outcome = combine(outcome, await claim.set(wanted, ...fallbacks, closed));
    }

    const variant = claim.choice === null ? undefined : variants[claim.choice];
    if (variant !== undefined) this.#isClosed = false;
    return { outcome, variant: variant ?? (this.#isClosed ? 'closed' : 'earlier'), error: claim.error };
  }
}

/**
 * Whether the kernel has the complete table, and not just the fallback rules that block all traffic. Only the
 * complete table has NAT. A table that nft cannot list counts as complete.
 */
export function isWorking(content: TableContent): boolean {
  return content.state === 'unknown' || content.hasNat;
}
