/**
 * The subnets that this host had before, best first: from the lease cache, from subnet.env (flannel's or ours), and from
 * the addresses of Docker's bridges. With them the cluster can give the host the same subnet again. Read once, before the
 * agent writes anything.
 */

import { type Lease, subnetsOf } from '../../cluster/state/leases/lease.ts';
import { PREVIOUS_SUBNETS_MAX } from '../../config/limits.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { type Cidr, cidrCovers, cidrOf } from '../../lib/net/cidr.ts';
import type { LinkAddress } from '../../lib/net/link.ts';
import { LEASE_BRIDGES } from '../../runtime/names.ts';
import { parseSubnetFile, previousSubnets, readSubnetFile } from '../../runtime/startup/subnet-file.ts';

export interface PreviousSubnets {
  of(config: NetworkConfig): readonly Cidr[];
}

export async function readPreviousSubnets(
  /** The last lease, from the cache on disk. */
  own: Lease | null,
  subnetFile: string,
  addresses: readonly LinkAddress[],
): Promise<PreviousSubnets> {
  const text = await readSubnetFile(subnetFile);
  const file = parseSubnetFile(text ?? '');
  const bridged = addresses
    .filter(({ iface }) => LEASE_BRIDGES.includes(iface))
    .map(({ ip, prefixLength }) => cidrOf(ip, prefixLength));
  return {
    of: (config) => {
      const networks = [config.Network, config.IPv6Network].filter((network) => network !== undefined);
      const hints = [...(own === null ? [] : subnetsOf(own)), ...previousSubnets(file, config), ...bridged];
      const inside = hints.filter((hint) => networks.some((network) => cidrCovers(network, hint)));
      return [...new Set(inside)].slice(0, PREVIOUS_SUBNETS_MAX);
    },
  };
}
