/**
 * Lets DNS serve containers that are also on a foreign network, where the runtime's DNS server listens on
 * each bridge (Podman). A container on several networks sends its queries through any of them, in an order
 * that changes with each start. So the agent takes queries from all its addresses. It then sees them before
 * the runtime does, and has to respond for the container's neighbours as the runtime would. Pure.
 */
import type { Ip } from '../../../lib/net/ip.ts';
import type { EngineContainer, EngineEndpoint } from '../../../runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../runtime/engine/engine.ts';
import type { LocalContainer } from './local-container.ts';

/**
 * Adds `foreign` to those of the `local` containers that are on one of the `foreign` networks. `containers`
 * are the same containers as the runtime describes them.
 */
export function withForeignNetworks(
  local: readonly LocalContainer[],
  containers: readonly EngineContainer[],
  foreign: readonly Pick<EngineNetwork, 'id' | 'name'>[],
): readonly LocalContainer[] {
  const namesByKey = new Map<string, Map<string, readonly Ip[]>>();
  for (const { id, name } of foreign) {
    const names = new Map<string, readonly Ip[]>();
    namesByKey.set(id, names).set(name, names);
  }
  const endpointsById = new Map<string, readonly EngineEndpoint[]>();
  for (const { id, name, endpoints } of containers) {
    endpointsById.set(
      id,
      endpoints.filter(({ network }) => namesByKey.has(network)),
    );
    for (const { network, aliases, addresses } of endpoints) {
      const names = namesByKey.get(network);
      for (const each of new Set([name, ...aliases].map((alias) => alias.toLowerCase())))
        if (addresses.length > 0) names?.set(each, [...(names.get(each) ?? []), ...addresses]);
    }
  }
  return local.map((container) => {
    const endpoints = endpointsById.get(container.id) ?? [];
    if (endpoints.length === 0) return container;
    const isMember = container.isOnNetwork || container.networks.length > 0;
    return {
      ...container,
      foreign: {
        addresses: isMember ? endpoints.flatMap(({ addresses }) => addresses) : [],
        neighbours: endpoints.flatMap(({ network }) => namesByKey.get(network) ?? []),
      },
    };
  });
}

/**
 * The addresses that a short name has on the foreign networks of a container; none if no neighbour there has
 * it.
 */
export function neighbourAddresses({ foreign }: LocalContainer, name: string): readonly Ip[] {
  return foreign?.neighbours.flatMap((names) => names.get(name) ?? []) ?? [];
}
