/** Finds the network that provides a container's default route. Pure. */
import type { EngineNetwork } from '../engine/engine.ts';
import type { EngineEndpoint, ListedContainer } from './containers.ts';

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
