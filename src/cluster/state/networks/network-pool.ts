/** Chooses the address range of a new named network from the pool. Pure. */
import { NETWORK_LENGTH_MIN } from '../../../config/limits.ts';
import type { NetworkConfig } from '../../../config/network-config.ts';
import { DEFAULT_NETWORK_POOL, POOL_RANGE_LENGTH } from '../../../config/network-pool.ts';
import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrLast,
  cidrLength,
  cidrOf,
  cidrsOverlap,
  toCidr,
} from '../../../lib/net/cidr.ts';
import { compareIp, ipFromBigInt, ipToBigInt } from '../../../lib/net/ip.ts';
import type { ClusterState } from '../state.ts';
import { hostCapacity } from './named-network.ts';
import { slotsNeeded, usedRanges } from './network-commands.ts';

/**
 * The default range of OpenVPN and wg-easy. It is avoided, because a VPN that is down, or installed later, has no
 * route that would reveal it.
 */
const VPN_RANGE = toCidr('10.8.0.0/16');

export function poolOf({ NetworkPool }: NetworkConfig): Cidr {
  return NetworkPool ?? DEFAULT_NETWORK_POOL;
}

/**
 * The first range of the pool that overlaps nothing known to the cluster and none of `occupied`; null if there is none.
 * The search starts after the shared network and wraps around, because LANs and VPCs mostly use the start of
 * a private range. VPN_RANGE is the last resort.
 */
export function freeRange(state: ClusterState, occupied: readonly Cidr[]): Cidr | null {
  const { Network: shared, AllowedSources = [] } = state.config;
  const pool = poolOf(state.config);
  const external = AllowedSources.filter((range) => cidrLength(range) > cidrLength(pool));
  const used = [...usedRanges(state).map(({ range }) => range), ...external, ...occupied];
  const all = divide(pool, rangeLength(pool, slotsNeeded(state)));
  const start = shared !== undefined && cidrContains(pool, cidrLast(shared)) ? cidrLast(shared) : null;
  const later = start === null ? [] : all.filter((range) => compareIp(cidrBase(range), start) > 0);
  const firstOutside = (avoided: readonly Cidr[]): Cidr | undefined =>
    [...later, ...all].find((range) => !avoided.some((one) => cidrsOverlap(one, range)));
  return firstOutside([...used, VPN_RANGE]) ?? firstOutside(used) ?? null;
}

/** The prefix length of a new network's range: 16, or less if a /16 has no room for all hosts. */
function rangeLength(pool: Cidr, hosts: number): number {
  let length = POOL_RANGE_LENGTH;
  while (length > NETWORK_LENGTH_MIN && hostCapacity(cidrOf(cidrBase(pool), length)) < hosts) length -= 1;
  return length;
}

function divide(pool: Cidr, length: number): readonly Cidr[] {
  const base = ipToBigInt(cidrBase(pool));
  return Array.from({ length: Math.floor(2 ** (length - cidrLength(pool))) }, (_, index) =>
    cidrOf(ipFromBigInt(4, base + (BigInt(index) << BigInt(32 - length))), length),
  );
}
