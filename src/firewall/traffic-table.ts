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

/**
 * The counters have a table of their own, in family ip or ip6: our main table is replaced whole at each change, and the
 * counts would be lost.
 */
export const TRAFFIC_TABLE = 'tsflannel-traffic';

/** The priority of the counting chain: after everything that may drop or change a packet. */
const PRIORITY = 'srcnat + 10';
const WORDS = { 4: { ip: 'ip', type: 'ipv4_addr' }, 6: { ip: 'ip6', type: 'ipv6_addr' } } as const;

/** The name of the set that counts for peers whose subnets have this prefix length. */
export function trafficSet(length: number): string {
  return `peers-${length}`;
}

/** The whole table; null where nothing is counted. */
export function trafficRuleset(
  { counted, probes }: FirewallConfig,
  { network }: FirewallFamily,
): string | null {
  const family = cidrFamily(network);
  const { ip, type } = WORDS[family];
  const byLength = byPrefixLength(counted.filter((subnet) => cidrFamily(subnet) === family));
  if (byLength.size === 0) return null;
  const sets = [...byLength].map(([length, subnets]) => {
    const elements = subnets.map((subnet) => `${cidrBase(subnet)} counter`).join(', ');
    return `\tset ${trafficSet(length)} {\n\t\ttype ${type}\n\t\tcounter\n\t\telements = { ${elements} }\n\t}\n\n`;
  });
  // Probes and their answers carry a mark and are not counted.
  const unmarked = probes === null ? '' : `meta mark & ${hex(probes.mask)} == ${hex(0)} `;
  const rules = [...byLength.keys()].map(
    (length) =>
      `\t\t${ip} daddr ${network} ${unmarked}${ip} daddr & ${netmask(family, length)} == @${trafficSet(length)}\n`,
  );
  const hook = `\t\ttype filter hook postrouting priority ${PRIORITY}; policy accept;\n`;
  const chain = `\tchain postrouting {\n${hook}${rules.join('')}\t}\n`;
  return `table ${ip} ${TRAFFIC_TABLE} {\n${sets.join('')}${chain}}\n`;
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
