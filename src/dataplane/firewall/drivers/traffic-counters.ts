/** Reads the kernel's counters: the packets that were sent to each peer, and the bytes that were relayed. */

import { cached } from '../../../lib/collections/immutable.ts';
import { type Cidr, cidrFamily } from '../../../lib/net/cidr.ts';
import type { NftablesCounters } from '../../../linux/netlink/firewall/nftables.ts';
import { type FirewallConfig, familyOf } from '../rules/config.ts';
import { RELAY_TABLE, RELAYED_SET } from '../rules/relay-table.ts';
import { busySet, peerCounters, TRAFFIC_TABLE } from '../rules/traffic-table.ts';

const countersOf = cached((config: FirewallConfig) =>
  config.families.flatMap((family) => peerCounters(config, family)),
);

/**
 * Reads the packet counts of the subnets with recent traffic. Returns null if an nftables set that holds the counters
 * does not exist yet, or another program has removed it.
 */
export function readCarried(
  counters: Pick<NftablesCounters, 'read'>,
  config: FirewallConfig,
): ReadonlyMap<Cidr, bigint> | null {
  const carried = new Map<Cidr, bigint>();
  for (const counter of countersOf(config)) {
    const packets = counters.read(cidrFamily(counter.range), TRAFFIC_TABLE, busySet(counter));
    if (packets === null) return null;
    for (const [key, count] of packets) {
      const subnet = counter.subnets.get(key);
      if (subnet !== undefined) carried.set(subnet, (carried.get(subnet) ?? 0n) + count);
    }
  }
  return carried;
}

/** Reads how many bytes this host has relayed. Returns null if it does not relay. */
export function readRelayedBytes(
  counters: Pick<NftablesCounters, 'read'>,
  { families }: FirewallConfig,
): number | null {
  const family = families.find(({ relay }) => relay?.isOffered);
  const bytes =
    family && counters.read(familyOf(family), RELAY_TABLE, RELAYED_SET, 'bytes')?.get(family.base);
  return bytes === undefined ? null : Number(bytes);
}
