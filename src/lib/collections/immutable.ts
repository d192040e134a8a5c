/**
 * Helpers for values that are replaced and never changed in place. Such values can be compared by identity, so that the
 * work after a change grows with the size of the change, not of the value.
 */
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

/** Like `cached`, for a function with a second argument that has few values, such as an address family. */
export function cachedPer<Key extends object, Kind extends string | number, T>(
  compute: (key: Key, kind: Kind) => T,
): (key: Key, kind: Kind) => T {
  const valuesOf = cached((_: Key) => new Map<Kind, T>());
  return (key, kind) => {
    const values = valuesOf(key);
    const value = values.get(kind) ?? compute(key, kind);
    values.set(kind, value);
    return value;
  };
}

/** Returns `previous` if it equals `next`, so that readers can compare by identity and keep their caches. */
export function reuse<T>(previous: T | undefined, next: T): T {
  return previous !== undefined && isDeepStrictEqual(previous, next) ? previous : next;
}

/** Whether two lists have the same items in the same order, by default compared by identity. */
export function haveSameItems<T extends object>(
  a: readonly T[],
  b: readonly T[],
  areSame: (a: T, b: T) => boolean = Object.is,
): boolean {
  if (a === b) return true;
  return (
    a.length === b.length &&
    a.every((item, index) => {
      const other = b[index];
      return item === other || (other !== undefined && areSame(item, other));
    })
  );
}

/** Whether two records have identical values in all fields. For flat records, that is a much faster `isDeepStrictEqual`. */
export function haveSameFields<T extends object>(a: T, b: T): boolean {
  for (const field in a) if (a[field] !== b[field]) return false;
  for (const field in b) if (a[field] !== b[field]) return false;
  return true;
}

/** Strips the common prefix and suffix from two versions of a list. Items are compared by identity. */
export function differingParts<T>(
  before: readonly T[],
  after: readonly T[],
): { readonly before: readonly T[]; readonly after: readonly T[] } {
  if (before === after) return { before: NONE, after: NONE };
  const shorter = Math.min(before.length, after.length);
  let head = 0;
  while (head < shorter && before[head] === after[head]) head++;
  let tail = 0;
  while (head + tail < shorter && before[before.length - 1 - tail] === after[after.length - 1 - tail]) tail++;
  return { before: before.slice(head, before.length - tail), after: after.slice(head, after.length - tail) };
}

/** Like `lists.flat()`, which takes ten times as long. For up to some ten thousand lists. */
export function concat<T>(lists: readonly (readonly T[])[]): readonly T[] {
  const none: readonly T[] = NONE;
  return none.concat(...lists);
}
