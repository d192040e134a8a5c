/**
 * Finds the connections that the isolation of named networks drops, regardless of `--egress` and its exceptions.
 * Pure.
 */
import { cidrContains } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import { type ContainerNetworks, networkAt } from '../../catalog/container-networks.ts';

/**
 * Whether isolation drops a local container's connection. `to` must not be a container or a service of the
 * container's own network.
 */
export function isIsolatedFrom(
  { named, sharedRanges }: ContainerNetworks,
  hostAddresses: readonly Ip[],
  from: Ip,
  to: Ip,
): boolean {
  // The isolation filters forwarded packets, and leaves the host open at all its addresses.
  if (hostAddresses.includes(to)) return false;
  const source = networkAt(named, from);
  const destination = networkAt(named, to);
  if (source?.internal) return true;
  // An address in the sender's own network, such as another host's gateway, is not isolated.
  if (destination !== undefined) return destination !== source;
  return source !== undefined && sharedRanges.some((range) => cidrContains(range, to));
}
