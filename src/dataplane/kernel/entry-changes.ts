/** Compares the desired and the actual entries of one kind, such as the 20,000 routes to 5,000 peers. Pure. */

/**
 * The changes to one kind of entry. `set` lists the desired entries that are missing or differ, and `extra` lists
 * tsflannel's entries that exist but are not desired.
 */
export interface Changes<Desired, Actual = Desired> {
  readonly set: readonly Desired[];
  readonly extra: readonly Actual[];
}

/** How the entries of one kind are compared. */
export interface EntryKind<Desired, Actual = Desired> {
  /** A part of the key that few entries share. Joining all parts into a string would cost more than the comparison. */
  readonly hashOf: (entry: Desired | Actual) => string;
  /** Whether two entries with the same hash take the same place in the kernel. */
  readonly haveSameKey: (a: Desired, b: Desired | Actual) => boolean;
  readonly isAsDesired: (wanted: Desired, found: Actual) => boolean;
}

interface Slot<Desired> {
  wanted: Desired;
  isInPlace: boolean;
  /** Another slot with the same hash. */
  readonly next: Slot<Desired> | undefined;
}

/**
 * Compares desired and actual entries by key. A desired entry for which `possible` is false is left out of `set`, and
 * the actual entry with its key is left out of `extra`. Of desired entries with the same key, the last entry counts.
 */
export function compareEntries<Desired, Actual>(
  { hashOf, haveSameKey, isAsDesired }: EntryKind<Desired, Actual>,
  desired: readonly Desired[],
  actual: readonly Actual[],
  possible: (wanted: Desired) => boolean = () => true,
): Changes<Desired, Actual> {
  const slots: Slot<Desired>[] = [];
  const byHash = new Map<string, Slot<Desired>>();
  const slotOf = (entry: Desired | Actual): Slot<Desired> | undefined => {
    let slot = byHash.get(hashOf(entry));
    while (slot !== undefined && !haveSameKey(slot.wanted, entry)) slot = slot.next;
    return slot;
  };
  for (const wanted of desired) {
    const known = slotOf(wanted);
    if (known === undefined) {
      const slot = { wanted, isInPlace: false, next: byHash.get(hashOf(wanted)) };
      byHash.set(hashOf(wanted), slot);
      slots.push(slot);
    } else known.wanted = wanted;
  }

  const unwanted: Actual[] = [];
  const different: Actual[] = [];
  for (const found of actual) {
    const slot = slotOf(found);
    if (slot === undefined) unwanted.push(found);
    else if (isAsDesired(slot.wanted, found)) slot.isInPlace = true;
    else different.push(found);
  }
  // The kernel allows several IPv6 routes with one key. If the right route is among them, the others are extra.
  const duplicates = different.filter((found) => slotOf(found)?.isInPlace);
  const missing = slots.filter(({ isInPlace }) => !isInPlace).map(({ wanted }) => wanted);
  return { set: missing.filter(possible), extra: [...unwanted, ...duplicates] };
}
