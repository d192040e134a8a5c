/** Which connections the isolation of named networks drops, so that `--egress` and its exceptions do not matter. Pure. */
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
  // The gateways of other hosts are part of the network.
  if (destination !== undefined) return destination !== source;
  return source !== undefined && sharedRanges.some((range) => cidrContains(range, to));
}
