/** Finds the owners of the local addresses that other hosts know, by DNS, a service address or discovery. Pure. */
import type { NamedContainer } from '../../../cluster/state/containers/names.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { CatalogSettings } from '../../catalog/catalog.ts';
import type { LocalContainer } from '../../catalog/local/local-container.ts';

/**
 * The keys by which a container or its replacement is recognised: its id, its name, and its place in a Compose
 * project.
 */
export type Owner = readonly string[];
export type Owners = ReadonlyMap<Ip, Owner>;

export function isSameOwner(a: Owner, b: Owner | undefined): boolean {
  return b !== undefined && a.some((key) => b.includes(key));
}

/**
 * The running container at each announced address. A container that is in `before` stays the owner of its address
 * when the announcement ends, as it does when DNS is turned off.
 */
export function announcedAddresses(
  containers: readonly LocalContainer[],
  { hasDns, sharingNetworks }: CatalogSettings,
  before: Owners,
): ReadonlyMap<Ip, LocalContainer> {
  const result = new Map<Ip, LocalContainer>();
  for (const container of containers.filter(({ isRunning }) => isRunning)) {
    for (const { network, addresses } of container.attachments) {
      const isAnnounced =
        (hasDns && container.isPublished) || sharingNetworks.some(({ id }) => id === network);
      const owned = addresses.filter((ip) => isAnnounced || isSameOwner(ownerOf(container), before.get(ip)));
      // Until it has been inspected, a member of a Podman pod claims the pod's address too.
      for (const address of owned)
        if (container.pid > 0 || !result.has(address)) result.set(address, container);
    }
  }
  return result;
}

export function ownerOf({ id, name, attachments, composePlace }: LocalContainer): Owner {
  const loggedName = attachments[0]?.names[0] ?? name;
  return [...new Set([id, name, loggedName, composePlace ?? id])];
}

/** The owners as the Raft log records them, by their names alone. */
export function loggedOwners(containers: readonly NamedContainer[]): Owners {
  return new Map(
    containers.flatMap(({ addresses, names }) => addresses.map((address) => [address, names.slice(0, 1)])),
  );
}
