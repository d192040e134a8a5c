/**
 * Writes tables that recognise a network's frames by their bridge or, if the kernel cannot do that, by their
 * address.
 */
import type { Table } from '../../../linux/firewall/nft/nft-description.ts';
import type { TableClaim } from '../../../linux/firewall/nft/nft-tables.ts';
import { combine, type Outcome } from '../../../linux/firewall/outcome.ts';
import type { FrameMatch } from '../rules/restricted/restriction-tables.ts';

export class FrameTables {
  readonly claim: TableClaim;
  #match: FrameMatch = 'bridge';

  constructor(claim: TableClaim) {
    this.claim = claim;
  }

  get match(): FrameMatch {
    return this.#match;
  }

  /**
   * Writes the tables as `TableClaim.set` does, matching by bridge or, failing that, by address. Once the
   * kernel has accepted only the match by address, the match by bridge is not tried again.
   */
  async set(
    tablesOf: (match: FrameMatch) => readonly Table[],
    ...fallbacks: readonly (readonly Table[])[]
  ): Promise<Outcome> {
    if (this.#match === 'address') return await this.claim.set(tablesOf('address'), ...fallbacks);

    const outcome = await this.claim.set(tablesOf('bridge'), tablesOf('address'), ...fallbacks);
    if (this.claim.choice !== 1) return outcome;

    this.#match = 'address';
    return combine(outcome, await this.set(tablesOf, ...fallbacks));
  }
}
