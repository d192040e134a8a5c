/** Reads the kernel's counters: the packets that were sent to each peer, and the bytes that were relayed. */

import { type Cidr, cidrFamily, cidrOf } from '../../../lib/net/cidr.ts';
import { FAMILIES } from '../../../lib/net/ip.ts';
import { prefixLengths } from '../../../linux/firewall/nft-text.ts';
import type { NftablesCounters } from '../../../linux/netlink/nftables.ts';
import { type FirewallConfig, familyOf } from '../rules/config.ts';
import { slotCounters } from '../rules/isolation-sets.ts';
import { RELAY_TABLE, RELAYED_SET } from '../rules/relay-table.ts';
import { TRAFFIC_TABLE, trafficSet } from '../rules/traffic-table.ts';

/** Reads the packet counts of all subnets. Returns null if a set does not exist yet, or another program has flushed it. */
export function readCarried(
  counters: Pick<NftablesCounters, 'read'>,
  { counted, families }: FirewallConfig,
): ReadonlyMap<Cidr, bigint> | null {
  const carried = new Map<Cidr, bigint>();
  for (const family of FAMILIES) {
    for (const length of prefixLengths(counted.filter((subnet) => cidrFamily(subnet) === family))) {
      const packets = counters.read(family, TRAFFIC_TABLE, trafficSet(length));
      if (packets === null) return null;
      for (const [base, count] of packets) carried.set(cidrOf(base, length), count);
    }
  }
  for (const { name, subnets } of families.flatMap(({ named }) =>
    named ? slotCounters(named, counted) : [],
  )) {
    const packets = counters.read(4, TRAFFIC_TABLE, name);
    if (packets === null) return null;
    for (const [key, subnet] of subnets)
      carried.set(subnet, (carried.get(subnet) ?? 0n) + (packets.get(key) ?? 0n));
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
