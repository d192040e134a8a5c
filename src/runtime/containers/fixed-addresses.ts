/** Finds the fixed addresses that lie outside this host's slice of a named network. Pure. */
import { type Cidr, cidrBase, cidrContains, cidrLast } from '../../lib/net/cidr.ts';
import { compareIp, type Ip, ipAdd, ipFamily } from '../../lib/net/ip.ts';

export interface MisplacedAddress {
  readonly address: Ip;
  readonly slice: Cidr;
  /** A free address in the slice; null if there is none. */
  readonly instead: Ip | null;
}

/**
 * The addresses in `used` that lie outside `slice`, each with a free replacement. `used` are the addresses of the network's
 * containers on this host. Docker assigns from the start of a slice, so replacements come from its end.
 */
export function misplacedAddresses(slice: Cidr, used: readonly Ip[]): readonly MisplacedAddress[] {
  const outside = used.filter((ip) => ipFamily(ip) === 4 && !cidrContains(slice, ip)).sort(compareIp);
  const gateway = ipAdd(cidrBase(slice), 1);
  const free: Ip[] = [];
  for (
    let ip = ipAdd(cidrLast(slice), -1);
    free.length < outside.length && ip !== gateway;
    ip = ipAdd(ip, -1)
  ) {
    if (!used.includes(ip)) free.push(ip);
  }
  return outside.map((address, at) => ({ address, slice, instead: free[at] ?? null }));
}
