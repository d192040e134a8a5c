/** Describes a set of networks of one address family with few prefixes. Pure. */
import { type Cidr, cidrBase, cidrCovers, cidrLength, cidrOf } from './cidr.ts';
import { compareIp } from './ip.ts';

/** The fewest prefixes that contain exactly the addresses of these networks, in ascending order. */
export function mergeCidrs(cidrs: readonly Cidr[]): readonly Cidr[] {
  const sorted = cidrs.toSorted(
    (a, b) => compareIp(cidrBase(a), cidrBase(b)) || cidrLength(a) - cidrLength(b),
  );
  const merged: Cidr[] = [];
  for (let next of sorted) {
    let last = merged.at(-1);
    if (last !== undefined && cidrCovers(last, next)) continue;
    while (last !== undefined && parentOf(last) === parentOf(next)) {
      merged.pop();
      next = parentOf(next);
      last = merged.at(-1);
    }
    merged.push(next);
  }
  return merged;
}

/** The longest prefix that covers all of these networks; undefined if there are none. */
export function commonPrefix(cidrs: readonly Cidr[]): Cidr | undefined {
  let [common] = cidrs;
  for (const cidr of cidrs)
    while (common !== undefined && !cidrCovers(common, cidr)) common = parentOf(common);
  return common;
}

function parentOf(cidr: Cidr): Cidr {
  return cidrOf(cidrBase(cidr), cidrLength(cidr) - 1);
}
