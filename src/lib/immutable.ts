/** Helpers for values that are replaced and never changed, so that work follows the size of a change. */
import { isDeepStrictEqual } from 'node:util';

/** The one empty list, whose identity never changes. */
export const NONE: readonly never[] = [];

/** Caches a function of an immutable object for as long as that object lives. */
export function cached<Key extends object, T>(compute: (key: Key) => T): (key: Key) => T {
  const cache = new WeakMap<Key, T>();
  return (key) => {
    const known = cache.get(key);
    if (known !== undefined) return known;
    const value = compute(key);
    cache.set(key, value);
    return value;
  };
}

/** Returns `previous` if it equals `next`, so that readers can compare by identity and keep their caches. */
export function reuse<T>(previous: T | undefined, next: T): T {
  return previous !== undefined && isDeepStrictEqual(previous, next) ? previous : next;
}
