/**
 * Remembers what the items of a runtime's last listing were parsed to. After a change, nearly all containers are listed
 * with the same text as before. Returning the same objects for them saves parsing, and lets readers compare by identity.
 */
import { hash } from 'node:crypto';

export class ListingCache<T> {
  /** The results by the digest of their text. The text itself is not kept, because labels may be large or hold secrets. */
  #last: ReadonlyMap<string, T> = new Map();

  /** Runs `list`, which gets a caching `parse`. Forgets the items that this listing lacks. */
  async read<R>(parse: (text: string) => T, list: (parse: (text: string) => T) => Promise<R>): Promise<R> {
    const seen = new Map<string, T>();
    const listing = await list((text) => {
      const key = hash('sha256', text, 'base64');
      const result = this.#last.get(key) ?? parse(text);
      seen.set(key, result);
      return result;
    });
    this.#last = seen;
    return listing;
  }
}
