/** Divides source addresses into ranges that foreign rules treat alike, so that one sample stands for each. Pure. */
import { cidrBase, cidrLast, cidrOf, parseCidr } from '../../../lib/net/cidr.ts';
import { type Family, ipBits, ipFamily, ipFromBigInt, ipToBigInt, parseIp } from '../../../lib/net/ip.ts';
import type { BaseChain } from './base-chains.ts';
import { matchPacket, type RoutedPacket } from './packet-match.ts';

/** The most ranges into which sources are divided. A long blocklist would take seconds. */
export const SOURCE_RANGES_MAX = 128;

interface Range {
  readonly first: bigint;
  readonly last: bigint;
}

/**
 * The parts of `sources` that pass `isAdmitted`, in nft's spelling. Without `sources`, all addresses are divided.
 * Null if one sample has to stand for all: the rules treat them alike, or divide them into too many ranges.
 */
export function admittedSources(
  sources: string | undefined,
  bases: readonly BaseChain[],
  packet: RoutedPacket,
  isAdmitted: (sources: string) => boolean,
): readonly string[] | null {
  const family = ipFamily(packet.dst);
  const whole = parseRange(sources ?? (family === 4 ? '0.0.0.0/0' : '::/0'), family);
  if (whole === null) return null;

  const named = bases.flatMap((base) => namedSources(base, packet));
  const parts = divide(
    whole,
    named.flatMap((text) => parseRange(text, family) ?? []),
  );
  if (parts.length === 1 || parts.length > SOURCE_RANGES_MAX) return null;

  const admitted = parts.filter((part) => isAdmitted(formatRange(part, family)));
  if (admitted.length === parts.length) return null;
  return joinAdjacent(admitted).map((range) => formatRange(range, family));
}

/** The sources in the rules that the packet may meet, whatever its own source is. */
function namedSources(base: BaseChain, packet: RoutedPacket): readonly string[] {
  const named: string[] = [];
  const chains = new Set([base.name]);

  for (const chain of chains)
    for (const { conditions, action } of base.rulesOf(chain) ?? []) {
      const others = conditions.filter(({ field }) => field !== 'src');
      if (action.kind === 'continue' || matchPacket(others, packet) === 'no') continue;

      if ('chain' in action) chains.add(action.chain);
      for (const { field, values } of conditions)
        if (field === 'src') for (const value of values ?? []) named.push(value);
    }
  return named;
}

/** Cuts `whole` wherever one of `ranges` begins or ends. The parts are in ascending order. */
function divide(whole: Range, ranges: readonly Range[]): readonly Range[] {
  const cuts = ranges
    .flatMap(({ first, last }) => [first, last + 1n])
    .filter((cut) => whole.first < cut && cut <= whole.last);
  const starts = [whole.first, ...new Set(cuts)].sort((a, b) => Number(a - b));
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

/** Parses an address, a prefix or a range; null for anything else, and for the other family. */
function parseRange(text: string, family: Family): Range | null {
  const prefix = parseCidr(text);
  const [first, last = first] = prefix ? [cidrBase(prefix), cidrLast(prefix)] : text.split('-').map(parseIp);
  if (first === undefined || last === undefined || ipFamily(first) !== family) return null;
  return { first: ipToBigInt(first), last: ipToBigInt(last) };
}

/** A range that is a prefix is written as one, as in the rule that names it. */
function formatRange({ first, last }: Range, family: Family): string {
  const from = ipFromBigInt(family, first);
  const to = ipFromBigInt(family, last);
  const hostBits = (last - first + 1n).toString(2).length - 1;
  const prefix = cidrOf(from, ipBits(family) - hostBits);
  return cidrBase(prefix) === from && cidrLast(prefix) === to ? prefix : `${from}-${to}`;
}
