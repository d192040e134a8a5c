/** Finds what a former podCIDR has left on the pods' bridge. Pure. */
import { type Cidr, cidrBase, cidrContains, cidrCovers, cidrFamily, cidrOf } from '../../lib/net/cidr.ts';
import { type Ip, ipAdd, ipFamily } from '../../lib/net/ip.ts';
import type { LinkAddress } from '../../lib/net/link.ts';

export interface PodRanges {
  /** This node's podCIDRs. */
  readonly leases: readonly Cidr[];
  /** The ranges of all nodes' pods. */
  readonly networks: readonly Cidr[];
  /** The podCIDRs that the previous agent had, perhaps in another cluster. */
  readonly previous: readonly Cidr[];
}

/** The gateway addresses that the plugin `bridge` has added for former podCIDRs. Any other address may be another program's. */
export function formerGateways(
  onBridge: readonly LinkAddress[],
  { leases, networks, previous }: PodRanges,
): readonly LinkAddress[] {
  return onBridge.filter(({ ip, prefixLength }) => {
    const range = cidrOf(ip, prefixLength);
    if (leases.includes(range) || ip === cidrBase(range) || ip !== ipAdd(cidrBase(range), 1)) return false;

    const isWithin = (ranges: readonly Cidr[]): boolean => ranges.some((outer) => cidrCovers(outer, range));
    return previous.includes(range) || (isWithin(networks) && !isWithin(leases));
  });
}

/**
 * The addresses of a pod that are left from a former podCIDR. If none of its addresses is in a current podCIDR,
 * all are stranded. Otherwise only those are stranded whose family has a podCIDR in which the pod has no address.
 */
export function strandedAddresses(ofPod: readonly Ip[], leases: readonly Cidr[]): readonly Ip[] {
  const served = ofPod.filter((ip) => isInAny(leases, ip)).map(ipFamily);
  const needed = served.length === 0 ? ofPod.map(ipFamily) : leases.map(cidrFamily);
  return ofPod.filter((ip) => needed.includes(ipFamily(ip)) && !served.includes(ipFamily(ip)));
}

export function isInAny(ranges: readonly Cidr[], ip: Ip): boolean {
  return ranges.some((range) => cidrContains(range, ip));
}
