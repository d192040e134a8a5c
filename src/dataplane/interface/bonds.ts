/**
 * Finds the source MACs of this host's frames. A bond in mode balance-tlb or balance-alb gives each frame the MAC of
 * the NIC that sends it, even if a VLAN or a bridge sits on top of the bond. Pure.
 */
import type { Link } from '../../lib/net/link.ts';
import type { Mac } from '../../lib/net/mac.ts';

/**
 * The MACs of the balancing bonds at or below these interfaces, and of the bonds' NICs. They are sorted, because a
 * failover swaps the MACs among the NICs.
 */
export function bondMacsBelow(ifaces: readonly string[], links: readonly Link[]): readonly Mac[] {
  const below = new Set(links.filter(({ name }) => ifaces.includes(name)));
  const macs = new Set<Mac | null>();
  // The loop also visits the interfaces that it adds.
  for (const link of below) {
    const lower = links.filter(({ index, master }) => master === link.index || index === link.parent);
    for (const each of lower) below.add(each);
    if (link.isBalancingBond) for (const { mac } of [link, ...lower]) macs.add(mac);
  }
  return [...macs].filter((mac) => mac !== null).sort();
}
