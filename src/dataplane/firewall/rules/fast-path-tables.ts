/**
 * The nftables table of the fast path in one address family. Its chain runs after all others, and marks the packets
 * between containers of different hosts whose connections may be cached. It never drops a packet. Pure.
 */
import type { Cidr } from '../../../lib/net/cidr.ts';
import { commonPrefix } from '../../../lib/net/cidr-set.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { filterChain, type Table, type TableName } from '../../../linux/firewall/nft-description.ts';
import { FAMILY_WORDS, hex } from '../../../linux/firewall/nft-text.ts';
import { type FirewallFamily, familyOf } from './config.ts';
import { SAME_NETWORK_MARK } from './isolation-tables.ts';

/** Earlier versions kept a flowtable under these names, so writing or removing the table also removes that. */
export const FAST_PATH_TABLE: Readonly<Record<Family, TableName>> = {
  4: 'tsflannel-fast',
  6: 'tsflannel-fast6',
};

/**
 * The mark that allows caching, from the last chain to the interface. It counts only as a packet's whole mark, apart from
 * tsflannel's own SAME_NETWORK_MARK, so other programs can use the same bit within their marks.
 */
export const CACHEABLE_MARK = 0x0400_0000;

/** A hook priority that runs after all chains of other programs, but before conntrack confirms a connection. */
const LAST = '2147483000';
const FOREIGN_MARK = `meta mark & ${hex(~SAME_NETWORK_MARK)}`;

const QUALIFY = [
  // Only the last rule may set the mark, so a packet that already has it loses it.
  `${FOREIGN_MARK} == ${hex(CACHEABLE_MARK)} meta mark set meta mark & ${hex(~CACHEABLE_MARK)} accept`,
  // Packets of the host itself, and those within a bridge.
  'iif 0 accept',
  // A helper has to read every packet. Without one, the rule ends before the comparison.
  'ct helper != "none" accept',
  // Other programs route, shape or count by marks.
  `${FOREIGN_MARK} == ${hex(0)} ct status & (seen-reply | snat | dnat) == seen-reply ct mark ${hex(0)} meta mark set meta mark | ${hex(CACHEABLE_MARK)} accept`,
];

/** The default network, and a prefix that covers all named networks if there are any. */
export function containerRanges({ network, named }: FirewallFamily): readonly [Cidr] | readonly [Cidr, Cidr] {
  const prefix = commonPrefix(named?.local.map(({ range }) => range) ?? []);
  return prefix === undefined ? [network] : [network, prefix];
}

export function fastPathTable(family: FirewallFamily): Table {
  const { ip } = FAMILY_WORDS[familyOf(family)];
  const rules = containerRanges(family).map(
    (range) => `${ip} saddr ${range} ${ip} daddr ${range} goto tsf-qualify`,
  );
  return {
    family: ip,
    sets: [],
    chains: [
      { name: 'tsf-qualify', rules: QUALIFY },
      filterChain('tsf-postrouting', 'postrouting', LAST, rules),
    ],
  };
}
