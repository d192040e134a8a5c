/** Tells on which network of the cluster, if any, an endpoint of a local container is. Pure. */
import { bridgeOf } from '../../../cluster/state/networks/named-network.ts';
import { type Cidr, cidrContains } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { EngineEndpoint } from '../../../runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../runtime/engine/engine.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from '../../../runtime/names.ts';
import type { NetworkWithSlice } from '../container-networks.ts';

/** The Docker networks on which the embedded DNS server is not available. */
const PLAIN_NETWORKS: readonly string[] = [DEFAULT_BRIDGE, 'host', 'none'];

export interface EndpointKinds {
  readonly isInSubnets: (ip: Ip) => boolean;
  readonly isShared: (endpoint: EngineEndpoint) => boolean;
  readonly isUserDefined: (endpoint: EngineEndpoint) => boolean;
  readonly isHost: (endpoint: EngineEndpoint) => boolean;
  readonly namedNetworkOf: (endpoint: EngineEndpoint) => NetworkWithSlice | undefined;
}

/** Returns the predicates that classify endpoints. `subnets` are this host's subnets of the shared network. */
export function endpointKinds(
  networks: readonly Pick<EngineNetwork, 'id' | 'name' | 'subnets' | 'device'>[],
  subnets: readonly Cidr[],
  namedNetworks: readonly NetworkWithSlice[],
): EndpointKinds {
  const namesById = new Map(networks.map(({ id, name }) => [id, name]));
  const nameOf = ({ network }: EngineEndpoint): string => namesById.get(network) ?? network;

  const isInSubnets = (ip: Ip): boolean => subnets.some((subnet) => cidrContains(subnet, ip));
  const withOwnSubnet = networks.filter((network) => network.subnets.some((one) => subnets.includes(one)));
  const sharedNames = new Set([NETWORK_NAME, ...withOwnSubnet.map(({ name }) => name)]);

  const namedByBridge = new Map(namedNetworks.map((network) => [bridgeOf(network), network]));
  const namedByName = new Map(networks.map(({ name, device }) => [name, namedByBridge.get(device ?? '')]));
  return {
    isInSubnets,
    // A stopped container has no address, so use the name of its network instead.
    isShared: (endpoint) =>
      endpoint.addresses.length === 0
        ? sharedNames.has(nameOf(endpoint))
        : endpoint.addresses.some(isInSubnets),
    isUserDefined: (endpoint) => !PLAIN_NETWORKS.includes(nameOf(endpoint)),
    isHost: (endpoint) => nameOf(endpoint) === 'host',
    namedNetworkOf: (endpoint) => namedByName.get(nameOf(endpoint)),
  };
}
