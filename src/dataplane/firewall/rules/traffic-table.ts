/**
 * The nftables table that counts the packets sent to each peer, in one address family. The counters are elements of a
 * set that packets fill, so the agent reads only the busy peers. A fixed set lists the keys that may enter it, so a
 * scan of the network cannot make it grow. The table never drops or changes a packet. Pure.
 *
 * The alternatives cost more or do not exist: routes have no counters, and conntrack's counters are usually off.
 * Forwarding a small packet takes 3.4 µs (one core, 500 peers in turn). A fixed set adds 0.03 µs to that, and a
 * set that packets fill 0.07 to 0.10 µs. Counters in an interval set would add 0.4 µs.
 */

import { cachedPer } from '../../../lib/immutable.ts';
import { type Cidr, cidrBase, cidrFamily, cidrLength, netmask } from '../../../lib/net/cidr.ts';
import { POSTROUTING } from '../../../linux/firewall/hooks.ts';
import { hex } from '../../../linux/firewall/marks.ts';
import {
  baseChain,
  type NamedSet,
  type ObjectName,
  type Table,
} from '../../../linux/firewall/nft-description.ts';
import {
  dscpOf,
  expiringSet,
  FAMILY_WORDS,
  prefixLengths,
  sortedCidrs,
} from '../../../linux/firewall/nft-text.ts';
import { AGENT_PROBES, PROBE_MARK_MASK, PROBE_ROUTING } from '../../../linux/probes/probe-routing.ts';
import { type FirewallConfig, type FirewallFamily, familyOf } from './config.ts';
import { type PeerCounter, slotCounters } from './networks/isolation-sets.ts';

/**
 * The counters have a table of their own, in family ip or ip6: our main table is replaced whole when a rule changes, and
 * the counts would be lost.
 */
export const TRAFFIC_TABLE = 'tsflannel-traffic';

/** Room for the largest cluster while each host has a draining subnet too. */
const BUSY_SUBNETS_MAX = 8_192;
/** A counter expires this long after its last packet, which is later than its peer stops being busy. */
const COUNTER_TIMEOUT = 'timeout 15s';

/** The name of the set that has a counter's packet counts. */
export function busySet({ name }: PeerCounter): ObjectName {
  return `${name}-busy`;
}

/** The table that counts packets for each peer; none if there is no peer to count for. */
export function trafficTables(config: FirewallConfig, family: FirewallFamily): readonly Table[] {
  const counters = peerCounters(config, family);
  if (counters.length === 0) return [];
  const { ip, type } = FAMILY_WORDS[familyOf(family)];
  const sets: NamedSet[] = [];
  const rules = [...skipProbes(config, family)];
  for (const counter of counters) {
    const { name, range, key, subnets } = counter;
    sets.push({ name, declaration: [`type ${type}`], elements: [...subnets.keys()] });
    sets.push(expiringSet(busySet(counter), type, BUSY_SUBNETS_MAX, COUNTER_TIMEOUT));
    rules.push(`${ip} daddr ${range} ${key} == @${name} update @${busySet(counter)} { ${key} counter }`);
  }
  return [{ family: ip, sets, chains: [baseChain('tsf-postrouting', POSTROUTING.traffic, rules)] }];
}

/** One counter for each prefix length of the peers' subnets, and one for each size of named networks. */
export function peerCounters(
  { counted }: FirewallConfig,
  { network, named }: FirewallFamily,
): readonly PeerCounter[] {
  const forSubnets = subnetCounters(counted, network);
  return named === undefined ? forSubnets : [...forSubnets, ...slotCounters(named, counted)];
}

const subnetCounters = cachedPer((counted: readonly Cidr[], network: Cidr): readonly PeerCounter[] => {
  const family = cidrFamily(network);
  const subnets = sortedCidrs(counted.filter((subnet) => cidrFamily(subnet) === family));
  return prefixLengths(subnets).map((length): PeerCounter => {
    const ofLength = subnets.filter((subnet) => cidrLength(subnet) === length);
    return {
      name: `tsf-peers-${length}`,
      range: network,
      key: `${FAMILY_WORDS[family].ip} daddr & ${netmask(family, length)}`,
      subnets: new Map(ofLength.map((subnet) => [cidrBase(subnet), subnet])),
    };
  });
});

/** Probes and their replies are not counted. Users' TCP and UDP packets are, even with the DSCP of a probe. */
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
