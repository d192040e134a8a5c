/**
 * The nftables table that counts the packets sent to each peer, in one address family. The counters are elements of a
 * fixed set: packets cannot make it grow, and each costs one lookup however many peers there are. The table never drops
 * or changes a packet. Pure.
 *
 * The alternatives cost more or do not exist: routes have no counters, and conntrack's counters are usually off.
 * Forwarding a small packet takes 3.4 µs (one core, 500 peers in turn). These counters add 0.03 µs to that; a dynamic
 * set that packets fill would add 0.07 to 0.10 µs, and counters in an interval set 0.4 µs.
 */

import { cidrBase, cidrFamily, cidrLength, netmask } from '../../../lib/net/cidr.ts';
import { POSTROUTING } from '../../../linux/firewall/hooks.ts';
import { hex } from '../../../linux/firewall/marks.ts';
import { baseChain, type ObjectName, type Table } from '../../../linux/firewall/nft-description.ts';
import {
  dscpOf,
  FAMILY_WORDS,
  prefixLengths,
  type SetLookup,
  sortedCidrs,
} from '../../../linux/firewall/nft-text.ts';
import { AGENT_PROBES, PROBE_MARK_MASK, PROBE_ROUTING } from '../../../linux/probe-routing.ts';
import { type FirewallConfig, type FirewallFamily, familyOf } from './config.ts';
import { slotCounters } from './isolation-sets.ts';

/**
 * The counters have a table of their own, in family ip or ip6: our main table is replaced whole when a rule changes, and
 * the counts would be lost.
 */
export const TRAFFIC_TABLE = 'tsflannel-traffic';

/** The name of the set that counts for peers whose subnets have this prefix length. */
export function trafficSet(length: number): ObjectName {
  return `tsf-peers-${length}`;
}

/** The table that counts packets for each peer; none if there is no peer to count for. */
export function trafficTables(config: FirewallConfig, family: FirewallFamily): readonly Table[] {
  const counters = [...trafficCounters(config, family), ...sliceCounters(config, family)];
  if (counters.length === 0) return [];
  const rules = [...skipProbes(config, family), ...counters.map(({ rule }) => rule)];
  const chains = [baseChain('tsf-postrouting', POSTROUTING.traffic, rules)];
  return [{ family: FAMILY_WORDS[familyOf(family)].ip, sets: counters.map(({ set }) => set), chains }];
}

/** The sets with a counter for each peer, and the rules that count in them. */
function trafficCounters(config: FirewallConfig, { network }: FirewallFamily): readonly SetLookup[] {
  const family = cidrFamily(network);
  const { ip, type } = FAMILY_WORDS[family];
  const subnets = sortedCidrs(config.counted.filter((subnet) => cidrFamily(subnet) === family));
  return prefixLengths(subnets).map((length) => {
    const elements = subnets
      .filter((subnet) => cidrLength(subnet) === length)
      .map((subnet) => `${cidrBase(subnet)} counter`);
    return {
      set: { name: trafficSet(length), declaration: [`type ${type}`, 'counter'], elements },
      rule: `${ip} daddr ${network} ${ip} daddr & ${netmask(family, length)} == @${trafficSet(length)}`,
    };
  });
}

/** The same for packets to peers' slices of named networks. */
function sliceCounters(config: FirewallConfig, { named }: FirewallFamily): readonly SetLookup[] {
  return (named === undefined ? [] : slotCounters(named, config.counted)).map(({ name, key, subnets }) => ({
    set: {
      name,
      declaration: ['type ipv4_addr', 'counter'],
      elements: [...subnets.keys()].map((bits) => `${bits} counter`),
    },
    rule: `${key} == @${name}`,
  }));
}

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
