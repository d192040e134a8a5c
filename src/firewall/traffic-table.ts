/**
 * The nftables table of one address family that counts the packets which leave for each peer, as text in the spelling
 * in which nft prints it back. A counter for each peer in a set that packets cannot add to: nobody can fill it, and a
 * packet costs one lookup, however many peers there are. It never decides about a packet. Pure.
 *
 * The alternatives cost more or do not exist: routes have no counters, and those of connections are usually off. Small
 * packets that one core forwards to 500 peers in turn take 3.4 µs each; these counters add 0.03 µs, a set that the packets
 * fill themselves 0.07 to 0.10 µs, and counters in a set of intervals 0.4 µs.
 */
import { type Cidr, cidrBase, cidrFamily, cidrLength, netmask } from '../net/cidr.ts';
import { compareIp } from '../net/ip.ts';
import type { FirewallConfig, FirewallFamily } from './firewall.ts';
import { baseChain, block, FAMILY_WORDS, type SetLookup } from './nft-text.ts';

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

/** The whole table; null where nothing is counted. */
export function trafficRuleset(config: FirewallConfig, family: FirewallFamily): string | null {
  const counters = trafficCounters(config, family);
  if (counters.length === 0) return null;
  const rules = counters.map(({ rule }) => rule);
  const blocks = [
    ...counters.map(({ set }) => set),
    baseChain('postrouting', 'filter', 'postrouting', PRIORITY, rules),
  ];
  return `table ${FAMILY_WORDS[cidrFamily(family.network)].ip} ${TRAFFIC_TABLE} {\n${blocks.join('\n')}}\n`;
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
  return [...byPrefixLength(counted.filter((subnet) => cidrFamily(subnet) === family))].map(
    ([length, subnets]) => {
      const elements = subnets.map((subnet) => `${cidrBase(subnet)} counter`).join(', ');
      return {
        set: block(`set ${trafficSet(length)}`, [`type ${type}`, 'counter', `elements = { ${elements} }`]),
        rule: `${ip} daddr ${network} ${unmarked}${ip} daddr & ${netmask(family, length)} == @${trafficSet(length)}`,
      };
    },
  );
}

/** Groups subnets by prefix length. Usually there is only the configured one; an earlier configuration may leave others. */
function byPrefixLength(subnets: readonly Cidr[]): ReadonlyMap<number, readonly Cidr[]> {
  const lengths = [...new Set(subnets.map(cidrLength))].sort((a, b) => a - b);
  const sorted = [...new Set(subnets)].sort((a, b) => compareIp(cidrBase(a), cidrBase(b)));
  return new Map(lengths.map((length) => [length, sorted.filter((one) => cidrLength(one) === length)]));
}

function hex(value: number): string {
  return `0x${value.toString(16).padStart(8, '0')}`;
}
