/**
 * Defines the bridges that have this host's subnet, for Docker, Podman and CNI runtimes. A CNI bridge is known by its range,
 * because it can have any name, and because k3s and flannel call their own bridge cni0 too. Pure.
 */
import { bridgeRanges, type Interfaces } from '../../lib/net/bridges.ts';
import { type Cidr, cidrCovers } from '../../lib/net/cidr.ts';
import { DOCKER_BRIDGES } from '../names.ts';

/** Docker's two bridges, whatever their ranges, and every bridge within one of this host's present or former `subnets`. */
export function subnetBridges(interfaces: Interfaces, subnets: readonly Cidr[]): readonly string[] {
  const within = bridgeRanges(interfaces)
    .filter(({ range }) => subnets.some((subnet) => cidrCovers(subnet, range)))
    .map(({ bridge }) => bridge);
  return [...new Set([...DOCKER_BRIDGES, ...within])];
}

/** Whether a bridge that has this host's subnet belongs to neither Docker nor Podman. */
export function isCniBridge(
  bridge: string,
  engineNetworks: readonly { readonly device?: string | null }[],
): boolean {
  return !DOCKER_BRIDGES.includes(bridge) && !engineNetworks.some(({ device }) => device === bridge);
}
