/**
 * Lets DNS serve containers that are also on a foreign network, meaning one outside the cluster, such as their Compose
 * project's own. Their queries may leave through that network. Pure.
 *
 * Docker before 28, or with `dns` set, sends queries along the container's default route. Podman's DNS server
 * listens on each bridge, and a container uses any of them. There the agent sees a query before the runtime
 * does, and has to respond for the container's neighbours as the runtime would.
 */
import { type Cidr, hostCidr } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { EngineContainer, EngineEndpoint } from '../../../runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../runtime/engine/engine.ts';
import type { LocalContainer } from './local-container.ts';

type ForeignNetwork = Pick<EngineNetwork, 'id' | 'name' | 'device' | 'subnets'>;
type NamesByNetwork = ReadonlyMap<string, ReadonlyMap<string, readonly Ip[]>>;

/**
 * Sets the field `foreign` of each `local` container that is on a foreign network. `containers` are the same
 * containers as the runtime describes them.
 */
export function withForeignNetworks(
  local: readonly LocalContainer[],
  containers: readonly EngineContainer[],
  foreign: readonly ForeignNetwork[],
  hasDnsOnBridges: boolean,
): readonly LocalContainer[] {
  const networks = new Map<string, ForeignNetwork>();
  for (const network of foreign) networks.set(network.id, network).set(network.name, network);
  const names = hasDnsOnBridges ? namesByNetwork(containers, foreign) : null;
  const endpointsById = new Map(containers.map(({ id, endpoints }) => [id, endpoints]));
  return local.map((container) => {
    const endpoints = endpointsById.get(container.id)?.filter(({ network }) => networks.has(network)) ?? [];
    if (endpoints.length === 0) return container;
    const isMember = container.isOnNetwork || container.networks.length > 0;
    return {
      ...container,
      foreign: {
        addresses: endpoints.flatMap(({ addresses }) => addresses),
        sources: isMember ? endpoints.flatMap((each) => sourcesOf(each, networks.get(each.network))) : [],
        neighbours: endpoints.flatMap(({ network }) => names?.get(network) ?? []),
      },
    };
  });
}

/**
 * The source ranges on a foreign network whose queries are intercepted. If the bridge has Docker's generated name,
 * that is the whole subnet, because a container may send its first query before the agent knows its address. Any
 * other bridge may have machines of the LAN on it, so only the container's own addresses are used.
 */
function sourcesOf({ addresses }: EngineEndpoint, network: ForeignNetwork | undefined): readonly Cidr[] {
  const hasOwnBridge = network !== undefined && network.device === `br-${network.id.slice(0, 12)}`;
  return hasOwnBridge ? network.subnets : addresses.map(hostCidr);
}

/** The addresses of each name on the foreign networks, under both the id and the name of each network. */
function namesByNetwork(
  containers: readonly EngineContainer[],
  foreign: readonly ForeignNetwork[],
): NamesByNetwork {
  const namesByKey = new Map<string, Map<string, readonly Ip[]>>();
  for (const { id, name } of foreign) {
    const names = new Map<string, readonly Ip[]>();
    namesByKey.set(id, names).set(name, names);
  }
  for (const { name, endpoints } of containers)
    for (const { network, aliases, addresses } of endpoints) {
      const names = namesByKey.get(network);
      for (const each of new Set([name, ...aliases].map((alias) => alias.toLowerCase())))
        if (addresses.length > 0) names?.set(each, [...(names.get(each) ?? []), ...addresses]);
    }
  return namesByKey;
}

/**
 * The addresses that a short name has on the foreign networks of a container; none if no neighbour there has
 * it.
 */
export function neighbourAddresses({ foreign }: LocalContainer, name: string): readonly Ip[] {
  return foreign?.neighbours.flatMap((names) => names.get(name) ?? []) ?? [];
}
