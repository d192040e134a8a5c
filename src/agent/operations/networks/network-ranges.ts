/** Finds the addresses that this host uses or reaches, and that a new named network must therefore leave alone. */

import { RANGES_MAX } from '../../../cluster/rpc/queries/reports.ts';
import { POOL_RANGE_LENGTH } from '../../../config/network-pool.ts';
import { occupiedRanges } from '../../../dataplane/networks/placement.ts';
import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrLength,
  cidrOf,
  cidrsOverlap,
  hostCidr,
} from '../../../lib/net/cidr.ts';
import { peersOf } from '../../../linux/proc/connection-peers.ts';
import { readAllResolvers } from '../../../runtime/containers/resolver-settings.ts';
import type { LocalParts } from '../../extras/agent-parts.ts';

export interface RangeInUse {
  readonly range: Cidr;
  /** A phrase that names what uses the range, such as `the Docker network legacy`. */
  readonly by: string;
}

/** The ranges in use that overlap `within`. Of those in one /16 only the first is listed, because a host may have many routes. */
export async function rangesInUseHere(agent: LocalParts, within: Cidr): Promise<readonly RangeInUse[]> {
  const { system, kernel } = agent.network;
  const { networks, engine } = agent.extras;
  const { addresses } = await kernel.interfaces();
  const [existing, connections] = await Promise.all([
    networks?.readExisting() ?? engine.state?.networks ?? [],
    system.openConnections(new Set(addresses.map(({ ip }) => ip)), ({ peer }) => cidrContains(within, peer)),
  ]);
  // Include policy routes: our routing rule for a network's range would override the routes that a VPN keeps in its own
  // table.
  const foreign = [...(await kernel.foreignRoutes(within)), ...(await kernel.policyRoutes(within))];
  const all = [
    ...existing.flatMap(({ name, subnets }) =>
      subnets.map((range) => ({ range, by: `the Docker network ${name}` })),
    ),
    ...occupiedRanges({ addresses, foreign }).map(({ range, use }) => ({ range, by: use })),
    ...readAllResolvers(system.root).map((ip) => ({ range: hostCidr(ip), by: 'a DNS server' })),
    ...peersOf(connections).map((ip) => ({ range: hostCidr(ip), by: 'the peer of an open connection' })),
  ];
  const byBlock = new Map<Cidr, RangeInUse>();
  for (const one of all.filter(({ range }) => cidrsOverlap(range, within))) {
    const block = cidrOf(cidrBase(one.range), Math.min(cidrLength(one.range), POOL_RANGE_LENGTH));
    if (!byBlock.has(block)) byBlock.set(block, one);
  }
  return [...byBlock.values()].slice(0, RANGES_MAX);
}
