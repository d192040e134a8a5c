/** Fills the sets that admit the shared network's containers from their other bridges. */
import { FAMILIES, type Family } from '../../../lib/net/ip.ts';
import type { TableClaim } from '../../../linux/firewall/nft/nft-tables.ts';
import { ALSO_SHARED_SETS, alsoSharedContents, type OtherInterface } from '../rules/main/also-shared.ts';

export class AlsoShared {
  readonly #mainTable: (family: Family) => TableClaim;
  #isKnown = false;

  constructor(mainTable: (family: Family) => TableClaim) {
    this.#mainTable = mainTable;
  }

  /** Keeps the previous agent's elements until the first `set`, so that a restart cuts no container off. */
  async inherit(): Promise<void> {
    for (const claim of FAMILIES.map(this.#mainTable)) {
      const earlier = await claim.inspect();
      if (!this.#isKnown)
        await claim.fill(Object.fromEntries(ALSO_SHARED_SETS.map((set) => [set, earlier.elements(set)])));
    }
  }

  async set(interfaces: readonly OtherInterface[]): Promise<void> {
    this.#isKnown = true;
    await Promise.all(FAMILIES.map((f) => this.#mainTable(f).fill(alsoSharedContents(interfaces, f))));
  }
}
