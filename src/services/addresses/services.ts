/** The services of the cluster as this host knows them: their addresses, and which replicas get new connections. Pure. */
import { nameOfKey, networkOfKey, projectOfKey } from '../../cluster/state/names.ts';
import type { NodeId } from '../../cluster/state/node-id.ts';
import { type ServiceAddress, serviceKey } from '../../cluster/state/service-addresses.ts';
import type { NamedHost, Service, Target } from '../dns/resolve/directory.ts';

export function servicesOf(
  addresses: readonly ServiceAddress[],
  hosts: readonly NamedHost[],
): readonly Service[] {
  if (addresses.length === 0) return [];
  const found = new Map(
    addresses.map(({ network, name, address }) => [
      serviceKey({ network, name }),
      { network, name, address, replicas: [] as Target[], projects: new Set<string>(), isShadowed: false },
    ]),
  );
  const find = (network: string | undefined, name: string | undefined) =>
    network === undefined || name === undefined ? undefined : found.get(serviceKey({ network, name }));
  for (const host of hosts) {
    for (const container of host.containers) {
      find(container.network, container.service)?.replicas.push({ host, container });
      for (const name of container.names) {
        const shadowed = find(container.network, name);
        if (shadowed !== undefined) shadowed.isShadowed = true;
      }
    }
    for (const key of host.ownedNames)
      find(networkOfKey(key), nameOfKey(key))?.projects.add(projectOfKey(key));
  }
  return [...found.values()].map(({ projects, ...service }) => ({
    ...service,
    project: (projects.size === 1 && [...projects].join()) || null,
  }));
}

/**
 * The replicas that get new connections: those with the least serious drawback, if all have one. `unverified` are the hosts
 * to which no path has worked since the agent started.
 */
export function activeReplicas({ replicas }: Service, unverified: ReadonlySet<NodeId>): readonly Target[] {
  const drawback = ({ host, container }: Target): number => {
    const isUnverified = unverified.has(host.nodeId);
    // A host that was lost before this agent started never had a path that could go down.
    const isLost = !host.isReachable || (isUnverified && host.isAgentGone);
    return [isUnverified || host.isAgentGone, container?.healthy === false, isLost].lastIndexOf(true);
  };
  const least = replicas.reduce(
    (rank, replica) => Math.min(rank, drawback(replica)),
    Number.POSITIVE_INFINITY,
  );
  return replicas.filter((replica) => drawback(replica) === least);
}
