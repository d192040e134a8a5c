/** Compares the sources that a foreign rule lists with ranges of addresses. Pure. */
import { cached } from '../../../lib/collections/immutable.ts';
import { type Cidr, cidrBase, cidrContains, cidrFamily, cidrLast, parseCidr } from '../../../lib/net/cidr.ts';
import { compareIp, type Ip, ipFamily, parseIp } from '../../../lib/net/ip.ts';
import type { ForeignRule } from '../rules/foreign/foreign-rule.ts';

type Bounds = readonly [first: Ip, last: Ip];

/**
 * The source address ranges that a rule matches, as one list for each of its source conditions. Negated conditions
 * and named sets are left out.
 */
export const listedSources: (rule: ForeignRule) => readonly (readonly Bounds[])[] = cached(
  ({ conditions }: ForeignRule) =>
    conditions.flatMap(({ field, values, isNegated }) => {
      const bounds = field === 'src' && !isNegated ? values?.map(parseBounds) : undefined;
      return bounds?.every((each) => each !== null) ? [bounds] : [];
    }),
);

/** Whether the rule may match a source in one of the ranges. */
export function mayMatchSourceIn(rule: ForeignRule, ranges: readonly Cidr[]): boolean {
  return ranges.some((range) =>
    listedSources(rule).every((list) => list.some((bounds) => overlaps(bounds, range))),
  );
}

/** Whether the rule lists sources, and may match one in the ranges. */
export function namesSourceIn(rule: ForeignRule, ranges: readonly Cidr[]): boolean {
  return listedSources(rule).length > 0 && mayMatchSourceIn(rule, ranges);
}

export function isOnlyForSourcesIn(rule: ForeignRule, ranges: readonly Cidr[]): boolean {
  const isInside = (bounds: Bounds): boolean =>
    ranges.some((range) => bounds.every((ip) => cidrContains(range, ip)));
  return listedSources(rule).some((list) => list.every(isInside));
}

/** Parses an address, a prefix or a range; null for anything else. */
export function parseBounds(text: string): Bounds | null {
  const prefix = parseCidr(text);
  const [first, last = first] = prefix ? [cidrBase(prefix), cidrLast(prefix)] : text.split('-').map(parseIp);
  return first === undefined || last === undefined ? null : [first, last];
}

function overlaps([first, last]: Bounds, range: Cidr): boolean {
  const base = cidrBase(range);
  if (ipFamily(first) !== cidrFamily(range)) return false;
  return cidrContains(range, first) || (compareIp(first, base) <= 0 && compareIp(base, last) <= 0);
}
