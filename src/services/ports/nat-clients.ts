/**
 * Decides whether another program's NAT rule applies to external clients of this host's own addresses. A rule for a
 * LAN, a bridge or some sources does not, nor does a rule that depends on a set or a firewall mark. Such rules must not
 * count as a conflict with a forwarded port. Pure.
 */

import { includesAddress } from '../../dataplane/firewall/inspection/packet-match.ts';
import { type Condition, namesInterface } from '../../dataplane/firewall/rules/foreign/foreign-rule.ts';
import { type Ip, ipFamily, isLoopback } from '../../lib/net/ip.ts';
import { isPrivate } from '../../lib/net/private-ranges.ts';
import { isCard } from '../../lib/net/uplinks.ts';
import { type ActualRoute, type ActualState, nextHopsOf } from '../../linux/kernel.ts';

/** Where external clients reach this host. */
export interface Exposure {
  readonly ifaces: readonly string[];
  readonly addresses: readonly Ip[];
}

/**
 * The interfaces and addresses at which external clients arrive. The interfaces are those of IPv4's default
 * routes and the NICs with a public address; without any, all NICs.
 */
export function exposureOf(
  { links, addresses }: Pick<ActualState, 'links' | 'addresses'>,
  defaultRoutes: readonly ActualRoute[],
): Exposure {
  const own = addresses.filter(({ ip }) => ipFamily(ip) === 4 && !isLoopback(ip));
  const cards = own.filter(({ iface }) => links.some((link) => link.name === iface && isCard(link)));
  const routes = defaultRoutes.filter(({ dst, type }) => dst === '0.0.0.0/0' && type === 'unicast');
  const known = [...routes.flatMap(nextHopsOf), ...cards.filter(({ ip }) => !isPrivate(ip))];
  const ifaces = [...new Set((known.length > 0 ? known : cards).flatMap(({ iface }) => iface ?? []))];
  const isInnerBridge = (iface: string): boolean =>
    !ifaces.includes(iface) && links.some(({ name, kind }) => name === iface && kind === 'bridge');
  const reachable = own.filter(({ iface, ip }) => !isPrivate(ip) || !isInnerBridge(iface));
  return { ifaces, addresses: reachable.map(({ ip }) => ip) };
}

/** Whether a condition may hold for IPv4 packets from another machine to one of this host's `addresses`. */
export function admitsAnyClient({ field, values, isNegated }: Condition, addresses: readonly Ip[]): boolean {
  if (values === null) return true;
  if (field === 'family') return values.includes('ipv4') !== isNegated;
  if (field === 'dstType') return values.includes('local') !== isNegated;
  if (field === 'in') return isNegated || values.some((name) => name !== 'lo');
  if (field === 'dst') return isNegated || values.some((value) => includesAddress(value, addresses));
  return true;
}

/** Whether a rule's condition holds for external clients in general, and not just for some of them. */
export function admitsExternalClients(
  { field, values, isNegated }: Condition,
  { ifaces, addresses }: Exposure,
): boolean {
  const holds = (test: (value: string) => boolean | null): boolean =>
    values !== null && values.some(test) !== isNegated;
  switch (field) {
    case 'in':
      return ifaces.some((iface) => holds((name) => namesInterface(name, iface)));
    case 'dst':
      // A rule that excludes any address of this host is meant for traffic to other machines, so it does not count.
      return holds((value) => includesAddress(value, addresses));
    case 'src':
    case 'sender':
      return isNegated || holds((value) => value === '0.0.0.0/0');
    case 'srcType':
      return holds((type) => type === 'unicast');
    case 'mark':
    case 'connectionMark':
      // A rule that only exempts marked packets still applies. A rule that exempts the mark 0 applies only to marked
      // packets.
      return isNegated && holds((mark) => Number.parseInt(mark, 16) === 0);
    default:
      return true;
  }
}
