/**
 * The nftables table that counts the packets sent to each peer, in one address family. The counters are elements of a
 * fixed set: packets cannot make it grow, and each costs one lookup however many peers there are. The table never drops
 * or changes a packet. Pure.
 *
 * The alternatives cost more or do not exist: routes have no counters, and conntrack's counters are usually off.
 * Forwarding a small packet takes 3.4 µs (one core, 500 peers in turn). These counters add 0.03 µs to that; a dynamic
 * set that packets fill would add 0.07 to 0.10 µs, and counters in an interval set 0.4 µs.
 */
import { cidrBase, cidrFamily, cidrLength, netmask } from '../net/cidr.ts';
import { type FirewallConfig, type FirewallFamily, familyOf } from './firewall.ts';
import {
  baseChain,
  block,
  FAMILY_WORDS,
  hex,
  prefixLengths,
  type SetLookup,
  sortedCidrs,
  table,
} from './nft-text.ts';

/**
 * The counters have a table of their own, in family ip or ip6: our main table is replaced whole when a rule changes, and
 * the counts would be lost.
 */
export const TRAFFIC_TABLE = 'tsflannel-traffic';

/** The priority of the counting chain: after everything that may drop or change a packet. */
const PRIORITY = 'srcnat + 10';

/** The name of the set that counts for peers whose subnets have this prefix length. */
export function trafficSet(length: number): string {
  return `peers-${length}`;
}

/** The text of the nftables table that counts packets for each peer; empty if there is no peer to count for. */
export function trafficRuleset(config: FirewallConfig, family: FirewallFamily): string {
  const counters = trafficCounters(config, family);
  if (counters.length === 0) return '';
  const rules = counters.map(({ rule }) => rule);
  return table(familyOf(family), TRAFFIC_TABLE, [
    ...counters.map(({ set }) => set),
    baseChain('postrouting', 'filter', 'postrouting', PRIORITY, rules),
  ]);
}

/** The sets with a counter for each peer, and the rules that count in them. */
export function trafficCounters(
  { counted, probes }: FirewallConfig,
  { network }: FirewallFamily,
): readonly SetLookup[] {
  const family = cidrFamily(network);
  const { ip, type } = FAMILY_WORDS[family];
  // Probes and their answers carry a mark and are not counted.
  const unmarked = probes === null ? '' : `meta mark & ${hex(probes.mask)} == ${hex(0)} `;
  const subnets = sortedCidrs(counted.filter((subnet) => cidrFamily(subnet) === family));
  return prefixLengths(subnets).map((length) => {
    const elements = subnets
      .filter((subnet) => cidrLength(subnet) === length)
      .map((subnet) => `${cidrBase(subnet)} counter`)
      .join(', ');
    return {
      set: block(`set ${trafficSet(length)}`, [`type ${type}`, 'counter', `elements = { ${elements} }`]),
      rule: `${ip} daddr ${network} ${unmarked}${ip} daddr & ${netmask(family, length)} == @${trafficSet(length)}`,
    };
  });
}
