/**
 * Describes the nftables table that tells the egress program which connections may bypass conntrack. The
 * program cannot read conntrack itself, so the last chain that a packet passes sets a mark, which the program
 * removes again. Without the table nothing is admitted. Pure.
 */

import type { Cidr } from '../../lib/net/cidr.ts';
import type { Family } from '../../lib/net/ip.ts';
import { POSTROUTING } from '../../linux/firewall/hooks.ts';
import { hasMark, hex, MARKS, setMark, UNMARKED_BUT_ACCEPTED } from '../../linux/firewall/marks.ts';
import { baseChain, type Table } from '../../linux/firewall/nft/nft-description.ts';
import { FAMILY_WORDS } from '../../linux/firewall/nft/nft-text.ts';

/** IPS_HELPER. nft has no name for it, and `ct helper` matches only the connections that a helper expects. */
const HAS_HELPER = '0x2000';

/**
 * The conditions for admitting a packet. They form a single rule, because every packet of the ordinary path
 * is tested against them.
 */
const CONDITIONS: readonly string[] = [
  // Exclude connections with a conntrack helper, and DNS: helpers and tsflannel's DNS rules must see every packet.
  // Invalid and untracked packets have no status, so they fail this test too.
  `ct status & (seen-reply | ${HAS_HELPER}) == seen-reply`,
  'th dport != 53',
  // Only forwarded packets.
  'iif != 0',
  // Exclude marked packets and connections, because other programs route, shape or count by marks.
  hasMark(UNMARKED_BUT_ACCEPTED),
  `ct mark ${hex(0)}`,
  // Only the default conntrack zone, because the agent finds no entries in other zones.
  'ct zone 0',
];

/** The table for the forwarded packets within each of these ranges; none if the family has no range. */
export function admissionTables(family: Family, ranges: readonly Cidr[]): readonly Table[] {
  const { ip } = FAMILY_WORDS[family];
  if (ranges.length === 0) return [];
  const admit = `${CONDITIONS.join(' ')} ${setMark(MARKS.admitted)}`;
  const rules = ranges.map((range) => `${ip} saddr ${range} ${ip} daddr ${range} ${admit}`);
  const chains = [baseChain('tsf-postrouting', POSTROUTING.admission, rules)];
  return [{ family: ip, sets: [], chains }];
}
