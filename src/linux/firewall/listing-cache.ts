/** Keeps what a firewall tool has listed for as long as the listed rules are unchanged. */
import { isCrash } from './exec.ts';

/** The most entries; beyond that, the cache is emptied. Keys name foreign tables, which come and go. */
const ENTRIES_MAX = 128;

/** A fingerprint of `RulesetWatch`; undefined without a watch, and then nothing is kept. */
export type Version = string | number | undefined;

export class ListingCache {
  readonly #entries = new Map<string, { readonly version: Version; readonly value: Promise<unknown> }>();

  /**
   * The result of `read`, which runs only if the key has no entry of this version. The version is taken before the
   * read, so a change during it causes another. A failure is not kept, except a crash of nft: that would recur, each
   * time with a core dump.
   */
  async get<T>(
    key: string,
    version: Version,
    read: () => Promise<T>,
    isLasting: (value: T) => boolean = () => true,
  ): Promise<T> {
    if (version === undefined) return await read();
    const known = this.#entries.get(key);
    if (known?.version === version) return (await known.value) as T;

    const value = read();
    if (this.#entries.size >= ENTRIES_MAX) this.clear();
    this.#entries.set(key, { version, value });
    if (!(await value.then(isLasting, isCrash))) this.#entries.delete(key);
    return await value;
  }

  clear(): void {
    this.#entries.clear();
  }
}
