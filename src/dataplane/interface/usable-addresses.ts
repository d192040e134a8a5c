/** Decides which addresses of an interface this host may announce to others, and in which order. Pure. */
import { FAMILIES, type Family, type Ip, ipBits, ipFamily } from '../../lib/net/ip.ts';
import type { LinkAddress } from '../../lib/net/link.ts';
import { isMarked } from '../../linux/ownership.ts';
import type { InterfaceFacts } from './interface-facts.ts';

/**
 * The usable addresses of an interface, best first: global before link-local, then the default route's source,
 * the host's own before virtual ones, and permanent before dynamic. Link-local and temporary IPv6 addresses are
 * left out: peers could not reach them, or not for long.
 */
export function usable(
  { addresses, defaultSource }: InterfaceFacts,
  iface: string,
  family: Family,
): readonly LinkAddress[] {
  const rank = (address: LinkAddress): number =>
    (address.scope === 'global' ? 0 : 8) +
    (address.ip === defaultSource ? 0 : 4) +
    (looksVirtual(address) ? 2 : 0) +
    (address.permanent ? 0 : 1);
  return addresses
    .filter(
      (address) =>
        address.iface === iface &&
        ipFamily(address.ip) === family &&
        (family === 4 || (address.scope === 'global' && !address.temporary)) &&
        !address.deprecated &&
        !address.tentative &&
        address.scope !== 'host' &&
        // Skip the base address of this host's subnet, which tsflannel puts on `lo` when there is no tunnel.
        !(iface === 'lo' && isMarked(address)),
    )
    .sort((a, b) => rank(a) - rank(b));
}

/**
 * Whether an address looks like a virtual IP that moves between hosts: static, and either secondary or a /32
 * or /128.
 */
export function looksVirtual({ ip, prefixLength, permanent, temporary }: LinkAddress): boolean {
  return permanent && (temporary || prefixLength === ipBits(ipFamily(ip)));
}

export function usableInBoth(network: InterfaceFacts, iface: string): readonly LinkAddress[] {
  return FAMILIES.flatMap((family) => usable(network, iface, family));
}

/** The address on an interface that the other hosts know already; null if there is none. */
export function knownAddress(
  last: { readonly addresses: readonly Ip[] },
  network: InterfaceFacts,
  iface: string,
  family: Family,
): Ip | null {
  const all = usable(network, iface, family);
  // Consider only the best scope, so that a link-local address used during a DHCP outage yields to a global one.
  const there = all.filter(({ scope }) => scope === all[0]?.scope).map(({ ip }) => ip);
  return last.addresses.find((ip) => there.includes(ip)) ?? null;
}
