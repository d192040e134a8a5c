/**
 * The content of one of tsflannel's tables in the kernel, whichever agent wrote it. Features use this class instead
 * of searching nft's text, and only before an agent's first write or after a failed write. Pure.
 */
import { isDeepStrictEqual } from 'node:util';
import { type NftChain, parseNftRuleset } from './nft-chains.ts';
import { hooksOf, type Listing, parseListing } from './nft-compare.ts';
import type { Chain, NamedSet, ObjectName } from './nft-description.ts';

export class TableContent {
  /**
   * Whether the table is in effect. `missing`: no packet meets a rule, because the table was deleted, flushed or made
   * dormant. `unknown`: it exists, but nft cannot list it, and it seems empty here.
   */
  readonly state: 'present' | 'missing' | 'unknown';
  readonly #listing: Listing;
  readonly #chains: readonly NftChain[];

  /** `text` is the table's listing from `NftTables.list`: null if it is missing, and empty if nft cannot list it. */
  constructor(text: string | null) {
    this.#listing = parseListing(text ?? '', { sets: [] });
    this.#chains = parseNftRuleset(this.#listing.frame);
    const isActive = this.#chains.some(({ hook, rules }) => hook !== null && rules.length > 0);
    if (text === '') this.state = 'unknown';
    else this.state = isActive ? 'present' : 'missing';
  }

  /** Whether the table is present with a chain that translates addresses. */
  get hasNat(): boolean {
    return this.state === 'present' && hooksOf(this.#listing).some((line) => line.startsWith('type nat '));
  }

  /** The rules of all chains, in nft's spelling. */
  get rules(): readonly string[] {
    return this.#chains.flatMap(({ rules }) => rules);
  }

  /** Whether the table has chains at this hook, and none of them is empty. */
  filtersAt(hook: string): boolean {
    const chains = this.#chains.filter((chain) => chain.hook === hook);
    return chains.length > 0 && chains.every(({ rules }) => rules.length > 0);
  }

  hasChain(name: ObjectName): boolean {
    return this.#chains.some((chain) => chain.name === name);
  }

  /** The elements of a set or map, in nft's spelling; none if there is no such set. */
  elements(set: ObjectName): readonly string[] {
    return this.#listing.elements.get(set) ?? [];
  }

  /** The interface names in the first field of the elements of `set`, or of all sets if `set` is omitted. */
  interfaces(set?: ObjectName): ReadonlySet<string> {
    const elements = set === undefined ? [...this.#listing.elements.values()].flat() : this.elements(set);
    return new Set(elements.flatMap((element) => /^"([^"]+)"/.exec(element)?.[1] ?? []));
  }

  /** Whether a set has exactly these elements, or a chain these rules. It is false too if nft spells them differently. */
  has(part: NamedSet | Chain): boolean {
    if ('elements' in part)
      return isDeepStrictEqual(new Set(this.elements(part.name)), new Set(part.elements));
    return isDeepStrictEqual(this.#chains.find(({ name }) => name === part.name)?.rules, part.rules);
  }
}
