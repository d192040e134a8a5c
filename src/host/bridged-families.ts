/**
 * Finds the address families in which this host forwards packets for containers or virtual machines, of whatever
 * program: those in which a bridge has an address. A bridge that the host itself uses as its uplink does not count.
 */
import type { Kernel } from '../kernel/kernel.ts';
import { type Family, ipFamily } from '../net/ip.ts';

/** The address families in which a bridge other than the uplink has an address. Rejects with a KernelError. */
export async function bridgedFamilies(
  kernel: Pick<Kernel, 'read' | 'defaultRoutes'>,
): Promise<ReadonlySet<Family>> {
  const { links, addresses } = await kernel.read();
  const uplinks = new Set((await kernel.defaultRoutes()).map(({ iface }) => iface));
  const bridges = new Set(links.filter(({ kind }) => kind === 'bridge').map(({ name }) => name));
  return new Set(
    addresses
      .filter(({ iface, scope }) => scope === 'global' && bridges.has(iface) && !uplinks.has(iface))
      .map(({ ip }) => ipFamily(ip)),
  );
}
