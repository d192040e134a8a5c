/**
 * The nftables table that counts the packets sent to each peer, in one address family. The counters are elements of a
 * fixed set: packets cannot make it grow, and each costs one lookup however many peers there are. The table never drops
 * or changes a packet. Pure.
 *
 * The alternatives cost more or do not exist: routes have no counters, and those of connections are usually off. Small
 * packets that one core forwards to 500 peers in turn take 3.4 µs each; these counters add 0.03 µs, a set that the packets
 * fill themselves 0.07 to 0.10 µs, and counters in a set of intervals 0.4 µs.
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
 * The counters have a table of their own, in family ip or ip6: our main table is replaced whole at each change, and the
 * counts would be lost.
 */
export const TRAFFIC_TABLE = 'tsflannel-traffic';

/** The priority of the counting chain: after everything that may drop or change a packet. */
const PRIORITY = 'srcnat + 10';

/** The name of the set that counts for peers whose subnets have this prefix length. */
export function trafficSet(length: number): string {
  return `peers-${length}`;
}

/** The whole table; empty where nothing is counted. */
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
