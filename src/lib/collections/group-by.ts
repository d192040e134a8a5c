/** `Map.groupBy`, with a type that says that no group is empty. */
export function groupBy<T, K>(
  items: Iterable<T>,
  keyOf: (item: T) => K,
): ReadonlyMap<K, readonly [T, ...T[]]> {
  return Map.groupBy(items, (item) => keyOf(item)) as Map<K, [T, ...T[]]>;
}
