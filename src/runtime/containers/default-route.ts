/**
 * Finds the network that provides a container's default route, and the containers whose default route makes them
 * unreachable from other hosts. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { EngineNetwork } from '../engine/engine.ts';
import type { DockerContents } from '../networks/network-plan.ts';
import { isOnLease } from '../networks/problems.ts';
import type { EngineEndpoint, ListedContainer } from './containers.ts';

/**
 * Finds containers that other hosts cannot reach because of their default route. A network in this host's subnet gives a
 * container a route to that subnet only, so replies to other hosts follow the default route, and are dropped if that
 * leads through another bridge. Named networks are not affected: their whole range is on-link.
 */
export function defaultRouteProblems(
  { networks, containers }: Pick<DockerContents, 'networks' | 'containers'>,
  leases: readonly Cidr[],
): readonly Problem[] {
  const byId = new Map(networks.map((network) => [network.id, network]));
  return networks
    .filter((network) => isOnLease(network, leases))
    .flatMap((shared) => {
      const affected = containers.flatMap((container) => {
        if (
          container.state === 'stopped' ||
          !container.endpoints.some(({ network }) => network === shared.id)
        )
          return [];
        const chosen = defaultRouteNetwork(container, byId);
        return chosen === undefined || chosen === shared
          ? []
          : [`${container.name} (through ${chosen.name})`];
      });
      if (affected.length === 0) return [];
      return [problem('container-gateway-elsewhere', { name: shared.name, containers: affected.sort() })];
    });
}

export function defaultRouteNetwork(
  container: ListedContainer,
  networks: ReadonlyMap<string, EngineNetwork>,
): EngineNetwork | undefined {
  return orderedEndpoints(container, networks).find(({ network }) => hasGateway(network))?.network;
}

/**
 * A container's endpoints in the order in which Docker tries them for the default route and for DNS lookups: by highest
 * gateway priority, then non-internal networks first, then dual-stack networks first, then by network name.
 */
export function orderedEndpoints(
  { endpoints }: ListedContainer,
  networks: ReadonlyMap<string, EngineNetwork>,
): readonly { readonly endpoint: EngineEndpoint; readonly network: EngineNetwork }[] {
  const known = endpoints.flatMap((endpoint) => {
    const network = networks.get(endpoint.network);
    return network === undefined ? [] : { endpoint, network };
  });
  return known.sort(
    (a, b) =>
      (b.endpoint.gatewayPriority ?? 0) - (a.endpoint.gatewayPriority ?? 0) ||
      Number(a.network.internal ?? false) - Number(b.network.internal ?? false) ||
      Number(b.network.ipv6) - Number(a.network.ipv6) ||
      (a.network.name < b.network.name ? -1 : 1),
  );
}

/**
 * Whether a network offers a default route. Swarm's overlay networks do not; Docker adds a gateway only for a container
 * that has no other.
 */
export function hasGateway({ internal, driver }: EngineNetwork): boolean {
  return !internal && driver !== 'overlay';
}

/** Whether a network connects its containers straight to the LAN. */
export function isOnLan({ driver }: EngineNetwork): boolean {
  return driver === 'macvlan' || driver === 'ipvlan';
}
