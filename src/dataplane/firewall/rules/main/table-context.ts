/** The values and matches that the chains of the main table share. Pure. */
import { type Cidr, cidrBase, cidrLength } from '../../../../lib/net/cidr.ts';
import type { Family } from '../../../../lib/net/ip.ts';
import { isMatchable, nftName } from '../../../../linux/firewall/interface-names.ts';
import type { FirewallConfig, FirewallFamily } from '../config.ts';

export const ECHO_REQUEST = { 4: 'icmp type echo-request', 6: 'icmpv6 type echo-request' } as const;

/** The values from which each chain of the table is written. */
export interface Context {
  readonly config: FirewallConfig;
  readonly family: FirewallFamily;
  readonly f: Family;
  /** nft's word for the family: `ip` or `ip6`. */
  readonly ip: string;
  readonly uplinks: readonly string[];
  /** The subnets that hosts still hold from an earlier value of the `Network` setting. */
  readonly former: readonly Cidr[];
}

/** The expressions that together match the container network. */
export function networkParts({ family, former }: Context): readonly string[] {
  return [family.network, ...(former.length > 0 ? ['@tsf-former-subnets'] : [])];
}

/** The bridge of this host's subnet as nft writes it; null if there is none, or if other hosts' packets arrive on it. */
export function containerBridge({ family: { bridge }, uplinks }: Context): string | null {
  return bridge !== undefined && isMatchable(bridge) && !uplinks.includes(bridge) ? nftName(bridge) : null;
}

export function outsideNetwork(context: Context, side: 'saddr' | 'daddr'): string {
  return networkParts(context)
    .map((part) => `${context.ip} ${side} != ${part}`)
    .join(' ');
}

/**
 * Compares an address with a subnet. An IPv4 /24 is written as a mask, because the kernel loads and masks four bytes
 * inline. For the prefix form nft would load three bytes, which takes the kernel two function calls.
 */
export function subnetMatch(
  { ip, f }: Context,
  side: 'saddr' | 'daddr',
  comparison: '==' | '!=',
  subnet: Cidr,
): string {
  if (f === 4 && cidrLength(subnet) === 24)
    return `ip ${side} & 255.255.255.0 ${comparison} ${cidrBase(subnet)}`;
  return `${ip} ${side} ${comparison === '==' ? '' : '!= '}${subnet}`;
}
