/** A large set that consists of immutable parts, so that two of its versions are compared only where they differ. */
import { differingParts } from './immutable.ts';

export class SetUnion<T> implements Iterable<T> {
  /** The sets that form the union. They may overlap. */
  readonly parts: readonly ReadonlySet<T>[];

  constructor(parts: readonly ReadonlySet<T>[]) {
    this.parts = parts;
  }

  /** Yields an item once for each part that has it. */
  *[Symbol.iterator](): Iterator<T> {
    for (const part of this.parts) yield* part;
  }
}

/** The distinct `items` that `other` lacks. */
export function missingFrom<T>(other: Iterable<T>, items: Iterable<T>): readonly T[] {
  if (other === items) return [];
  if (other instanceof SetUnion && items instanceof SetUnion) return missingFromUnion(other, items);
  const { after: candidates } = differingParts([...other], [...items]);
  if (candidates.length === 0) return [];
  const missing = new Set(candidates);
  for (const item of other) missing.delete(item);
  return [...missing];
}

function missingFromUnion<T>(other: SetUnion<T>, items: SetUnion<T>): readonly T[] {
  const { before, after } = differingParts(other.parts, items.parts);
  const added = after.filter((part) => !before.includes(part));
  const replaced = before.filter((part) => !after.includes(part));
  const missing = new Set<T>();
  for (const part of added) for (const item of part) missing.add(item);
  // Subtract the replaced parts first, because nearly all items of a new part are in the part that it replaces.
  for (const part of replaced) for (const item of part) missing.delete(item);
  return [...missing].filter((item) => !other.parts.some((part) => part.has(item)));
}
