/** Divides source addresses into ranges that foreign rules treat alike, so that one sample stands for each. Pure. */
import { cidrBase, cidrLast, cidrOf } from '../../../lib/net/cidr.ts';
import { type Family, ipBits, ipFamily, ipFromBigInt, ipToBigInt } from '../../../lib/net/ip.ts';
import { parseBounds } from './listed-sources.ts';

/** The most ranges into which sources are divided. A long blocklist would take seconds. */
export const SOURCE_RANGES_MAX = 128;

export interface Range {
  readonly first: bigint;
  readonly last: bigint;
}

/**
 * The parts of `sources` that pass `isAdmitted`, in nft's spelling. Without `sources`, all addresses are divided.
 * Null if one sample has to stand for all: the rules treat them alike, or divide them into too many ranges.
 */
export function admittedSources(
  sources: string | undefined,
  family: Family,
  namedIn: (whole: Range) => Iterable<Range>,
  isAdmitted: (sources: string) => boolean,
): readonly string[] | null {
  const whole = parseRange(sources ?? (family === 4 ? '0.0.0.0/0' : '::/0'), family);
  if (whole === null) return null;

  const parts = divide(whole, namedIn(whole));
  if (parts === null || parts.length === 1) return null;

  const admitted = parts.filter((part) => isAdmitted(formatRange(part, family)));
  if (admitted.length === parts.length) return null;
  return joinAdjacent(admitted).map((range) => formatRange(range, family));
}

/** Cuts `whole` wherever one of `ranges` begins or ends, into ascending parts. Null if they would be too many. */
function divide(whole: Range, ranges: Iterable<Range>): readonly Range[] | null {
  const cuts = new Set([whole.first]);
  for (const { first, last } of ranges) {
    for (const cut of [first, last + 1n]) if (whole.first < cut && cut <= whole.last) cuts.add(cut);
    if (cuts.size > SOURCE_RANGES_MAX) return null;
  }

  const starts = [...cuts].sort((a, b) => Number(a - b));
  return starts.map((first, index) => ({ first, last: (starts[index + 1] ?? whole.last + 1n) - 1n }));
}

function joinAdjacent(ascending: readonly Range[]): readonly Range[] {
  const joined: Range[] = [];
  for (const range of ascending) {
    const previous = joined.at(-1)?.last === range.first - 1n ? joined.pop() : undefined;
    joined.push({ first: (previous ?? range).first, last: range.last });
  }
  return joined;
}

/** Returns a function that finds the values whose ranges overlap a given one, without testing them all. */
export function indexRanges<T>(entries: readonly (readonly [Range, T])[]): (range: Range) => readonly T[] {
  const ascending = entries.toSorted(([a], [b]) => Number(a.first - b.first));
  // The highest address up to each entry.
  let highest = -1n;
  const reaches = ascending.map(([{ last }]) => {
    if (last > highest) highest = last;
    return highest;
  });

  return ({ first, last }) => {
    const start = firstIndex(reaches, (reach) => reach >= first);
    const end = firstIndex(ascending, ([range]) => range.first > last);
    return ascending.slice(start, end).flatMap(([range, value]) => (range.last >= first ? [value] : []));
  };
}

/** Binary search for the first index from which `holds` is true; the length of `items` if there is none. */
function firstIndex<T>(items: readonly T[], holds: (item: T) => boolean): number {
  let low = 0;
  let high = items.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (holds(items[middle] as T)) high = middle;
    else low = middle + 1;
  }
  return low;
}

/** Parses an address, a prefix or a range; null for anything else, and for the other family. */
export function parseRange(text: string, family: Family): Range | null {
  const [first, last] = parseBounds(text) ?? [];
  if (first === undefined || last === undefined || ipFamily(first) !== family) return null;
  return { first: ipToBigInt(first), last: ipToBigInt(last) };
}

/** Formats a range for nft. One that is a prefix is written as a prefix, as in the rule that names it. */
function formatRange({ first, last }: Range, family: Family): string {
  const from = ipFromBigInt(family, first);
  const to = ipFromBigInt(family, last);
  const hostBits = (last - first + 1n).toString(2).length - 1;
  const prefix = cidrOf(from, ipBits(family) - hostBits);
  return cidrBase(prefix) === from && cidrLast(prefix) === to ? prefix : `${from}-${to}`;
}
