/**
 * The nftables table that notices the packets sent to each peer, in one address family. The counters are elements of a
 * set that packets fill, so the agent reads only the busy peers. A fixed set lists the keys that may enter it, so a
 * scan of the network cannot make it grow. The table never drops or changes a packet. Pure.
 *
 * Counting every packet would cost 5 % of a round trip. So a counted packet also puts its peer into a third set for a
 * second, and the packets that follow need only one lookup there. The first packet to an idle peer always counts.
 *
 * Routes have no counters, and conntrack's counters are usually off. A host without its routes has the rules of
 * departure-filter.ts under this table's name.
 */

import { cachedPer } from '../../../lib/collections/immutable.ts';
import { type Cidr, cidrBase, cidrFamily, cidrLength, netmask } from '../../../lib/net/cidr.ts';
import { POSTROUTING } from '../../../linux/firewall/hooks.ts';
import { hex } from '../../../linux/firewall/marks.ts';
import {
  baseChain,
  type NamedSet,
  type ObjectName,
  regularChain,
  type Table,
} from '../../../linux/firewall/nft/nft-description.ts';
import {
  dscpOf,
  expiringSet,
  FAMILY_WORDS,
  growingSet,
  prefixLengths,
  sortedCidrs,
} from '../../../linux/firewall/nft/nft-text.ts';
import { AGENT_PROBES, PROBE_MARK_MASK, PROBE_ROUTING } from '../../../linux/probes/probe-routing.ts';
import { type FirewallConfig, type FirewallFamily, familyOf } from './config.ts';
import { type PeerCounter, slotCounters } from './networks/isolation-sets.ts';

/**
 * The table of the counters, in family ip or ip6. They need a separate table, because the main table is replaced
 * whole when a rule changes, and the counts would be lost.
 */
export const TRAFFIC_TABLE = 'tsflannel-traffic';

/** The size of the sets that packets fill: room for the largest cluster while each host has a draining subnet too. */
const BUSY_SUBNETS_MAX = 8_192;
/** A counter expires this long after its last packet. By then the agent no longer treats the peer as busy. */
const COUNTER_TIMEOUT = 'timeout 15s';
/**
 * How long counting pauses for a peer after a counted packet. The agent reads the counters at most once in that time.
 */
const PAUSE_TIMEOUT = 'timeout 1s';
const COUNTING_CHAIN = 'tsf-count';

/** The name of the set that has a counter's packet counts. */
export function busySet({ name }: PeerCounter): ObjectName {
  return `${name}-busy`;
}

/** The name of the set of the keys that were counted within the last second. */
function pausedSet({ name }: PeerCounter): ObjectName {
  return `${name}-paused`;
}

/** The table that counts packets for each peer; none if there is no peer to count for. */
export function trafficTables(config: FirewallConfig, family: FirewallFamily): readonly Table[] {
  const counters = peerCounters(config, family);
  if (counters.length === 0) return [];
  const { ip, type } = FAMILY_WORDS[familyOf(family)];

  // The fixed set has no size, so that hosts join without its being recreated. Few packets are looked up there.
  const sets = counters.flatMap((counter): readonly NamedSet[] => [
    growingSet(counter.name, type, [...counter.subnets.keys()]),
    expiringSet(busySet(counter), type, BUSY_SUBNETS_MAX, COUNTER_TIMEOUT),
    expiringSet(pausedSet(counter), type, BUSY_SUBNETS_MAX, PAUSE_TIMEOUT),
  ]);

  const selecting = counters.map((counter) => {
    const { name, range, key, leaving } = counter;
    const isDue = `${key} != @${pausedSet(counter)} ${key} == @${name}`;
    return `${leaving} ${ip} daddr ${range} ${isDue} goto ${COUNTING_CHAIN}`;
  });
  const counting = counters.map((counter) => {
    const { name, range, key } = counter;
    const updates = `update @${busySet(counter)} { ${key} counter } update @${pausedSet(counter)} { ${key} }`;
    return `${ip} daddr ${range} ${key} == @${name} ${updates}`;
  });

  const chains = [
    regularChain(COUNTING_CHAIN, [...skipProbes(config, family), ...counting]),
    baseChain('tsf-postrouting', POSTROUTING.traffic, selecting),
  ];
  return [{ family: ip, sets, chains }];
}

/** One counter for each prefix length of the peers' subnets, and one for each size of named networks. */
export function peerCounters(
  { counted }: FirewallConfig,
  { network, subnet, named }: FirewallFamily,
): readonly PeerCounter[] {
  const leaving = notTo(subnet);
  const forSubnets = subnetCounters(counted, network).map((counter) => ({ ...counter, leaving }));
  return named === undefined ? forSubnets : [...forSubnets, ...slotCounters(named, counted)];
}

/**
 * Matches a destination outside the subnet. An IPv4 /24 uses an explicit mask, because the kernel loads and masks
 * four bytes inline. For the prefix form nft would load three bytes, which takes the kernel two function calls.
 */
function notTo(subnet: Cidr): string {
  const family = cidrFamily(subnet);
  return family === 4 && cidrLength(subnet) === 24
    ? `ip daddr & 255.255.255.0 != ${cidrBase(subnet)}`
    : `${FAMILY_WORDS[family].ip} daddr != ${subnet}`;
}

type SubnetCounter = Omit<PeerCounter, 'leaving'>;

const subnetCounters = cachedPer((counted: readonly Cidr[], network: Cidr): readonly SubnetCounter[] => {
  const family = cidrFamily(network);
  const subnets = sortedCidrs(counted.filter((subnet) => cidrFamily(subnet) === family));
  return prefixLengths(subnets).map((length): SubnetCounter => {
    const ofLength = subnets.filter((subnet) => cidrLength(subnet) === length);
    return {
      name: `tsf-peers-${length}`,
      range: network,
      key: `${FAMILY_WORDS[family].ip} daddr & ${netmask(family, length)}`,
      subnets: new Map(ofLength.map((subnet) => [cidrBase(subnet), subnet])),
    };
  });
});

/**
 * The rules that keep probes and their replies from being counted. Users' TCP and UDP packets count even with
 * a probe's DSCP.
 */
function skipProbes(
  { hasProbes, hasAgentProbes }: FirewallConfig,
  family: FirewallFamily,
): readonly string[] {
  if (!hasProbes) return [];
  if (familyOf(family) === 6) return [`meta mark & ${hex(PROBE_MARK_MASK)} != ${hex(0)} return`];
  return [
    ...Object.values(PROBE_ROUTING).map(({ tos }) => `ip protocol icmp ip dscp ${dscpOf(tos)} return`),
    ...(hasAgentProbes ? [`ip saddr ${family.base} udp sport ${AGENT_PROBES.sourcePort} return`] : []),
  ];
}
