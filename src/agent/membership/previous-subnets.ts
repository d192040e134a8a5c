/**
 * The subnets that this host had before, which let the cluster assign it the same subnet again. The sources, best
 * first, are the lease cache, subnet.env (flannel's or tsflannel's), and the addresses of the runtimes' bridges. If
 * none has a subnet in the cluster's network, the subnets that `leave` recorded are used. Read once, before the agent
 * writes anything.
 */

import { type Lease, subnetsOf } from '../../cluster/state/leases/lease.ts';
import { readLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import { PREVIOUS_SUBNETS_MAX } from '../../config/limits.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { type Cidr, cidrCovers, cidrOf } from '../../lib/net/cidr.ts';
import type { ActualState } from '../../linux/kernel.ts';
import { formerSubnetsFile, readHeldSubnets } from '../../runtime/networks/held-subnets.ts';
import { subnetBridges } from '../../runtime/networks/subnet-bridges.ts';
import { parseSubnetFile, previousSubnets, readSubnetFile } from '../../runtime/startup/subnet-file.ts';
import { dataFiles, forgetMembership } from './data-directory.ts';

export interface PreviousSubnets {
  /** The subnets that tsflannel has given this host, in any network. */
  readonly held: readonly Cidr[];
  of(config: NetworkConfig): readonly Cidr[];
}

/** Deletes the membership of a host that has left, and notes its subnets for a later join. */
export async function forgetAllButSubnets(dataDir: string): Promise<void> {
  const own = (await readLeaseCache(dataFiles(dataDir).leaseCache))?.snapshot.own ?? null;
  await forgetMembership(dataDir);
  // A full disk must not fail `leave` for the sake of a hint.
  await formerSubnetsFile(dataDir)
    .write(own && subnetsOf(own))
    .catch(() => undefined);
}

export async function readPreviousSubnets(
  root: string,
  dataDir: string,
  /** The last lease, from the cache on disk. */
  own: Lease | null,
  subnetFile: string,
  interfaces: Pick<ActualState, 'links' | 'addresses'>,
): Promise<PreviousSubnets> {
  const text = await readSubnetFile(subnetFile);
  const file = parseSubnetFile(text ?? '');
  const former = (await formerSubnetsFile(dataDir).read()) ?? [];
  const held = await readHeldSubnets(root, dataDir, interfaces);
  const bridges = subnetBridges(interfaces, held);
  const bridged = interfaces.addresses
    .filter(({ iface }) => bridges.includes(iface))
    .map(({ ip, prefixLength }) => cidrOf(ip, prefixLength));
  return {
    held,
    of: (config) => {
      const networks = [config.Network, config.IPv6Network].filter((network) => network !== undefined);
      const isInside = (hint: Cidr): boolean => networks.some((network) => cidrCovers(network, hint));
      const hints = [...(own === null ? [] : subnetsOf(own)), ...previousSubnets(file, config), ...bridged];
      if (!hints.some(isInside)) hints.push(...former);
      const inside = hints.filter(isInside);
      return [...new Set(inside)].slice(0, PREVIOUS_SUBNETS_MAX);
    },
  };
}
