/**
 * The nftables table of the fast path in one address family. Its chain runs after all others, and marks the packets
 * between containers of different hosts whose connections may be cached. It also counts them, and never drops one. Pure.
 */
import { type Cidr, cidrBase, cidrLength, netmask } from '../../../lib/net/cidr.ts';
import { commonPrefix } from '../../../lib/net/cidr-set.ts';
import type { Family } from '../../../lib/net/ip.ts';
import {
  filterChain,
  type NamedSet,
  type Table,
  type TableName,
} from '../../../linux/firewall/nft-description.ts';
import { anyOf, FAMILY_WORDS, hex, prefixLengths } from '../../../linux/firewall/nft-text.ts';
import { type FirewallConfig, type FirewallFamily, familyOf, uplinks } from './config.ts';
import { SAME_NETWORK_MARK } from './isolation-tables.ts';

/** Earlier versions had a flowtable in tables of these names, and further ones in the family netdev. */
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

/** Container networks of one prefix length, in a set that counts the packets to each. */
interface Ranges {
  readonly set: NamedSet;
  readonly match: string;
}

export function fastPathTable(config: FirewallConfig, family: FirewallFamily): Table {
  const ranges = containerRanges(family);
  const links = anyOf(uplinks(config, family));
  const postrouting = [
    // Only the chain below may set this mark.
    `${FOREIGN_MARK} == ${hex(CACHEABLE_MARK)} meta mark set meta mark & ${hex(~CACHEABLE_MARK)} accept`,
    // The host's own packets.
    'iif 0 accept',
    ...ranges.flatMap(({ match }) =>
      ['oifname', 'iifname'].map((side) => `${side} ${links} ${match} goto qualify`),
    ),
  ];
  const qualify = [
    // A helper has to read every packet. Without one, the rule ends before the comparison.
    'ct helper != "none" accept',
    // Other programs route, shape or count by marks.
    `ct state established ct status & (snat | dnat) == 0 ct zone 0 ct mark 0 ${FOREIGN_MARK} == ${hex(0)} meta mark set meta mark | ${hex(CACHEABLE_MARK)}`,
  ];
  return {
    family: FAMILY_WORDS[familyOf(family)].ip,
    sets: ranges.map(({ set }) => set),
    chains: [
      { name: 'qualify', rules: qualify },
      filterChain('postrouting', 'postrouting', LAST, postrouting),
    ],
  };
}

/** The default network, then the named ones. */
function containerRanges(family: FirewallFamily): readonly Ranges[] {
  const f = familyOf(family);
  const { ip, type } = FAMILY_WORDS[f];
  const ranges = (name: string, length: number, all: readonly Cidr[]): Ranges => ({
    set: {
      name,
      declaration: [`type ${type}`, `size ${all.length}`, 'counter'],
      elements: all.map((range) => `${cidrBase(range)} counter`),
    },
    match: `${ip} saddr ${commonPrefix(all)} ${ip} daddr & ${netmask(f, length)} == @${name}`,
  });
  const named = family.named?.local.map(({ range }) => range) ?? [];
  return [
    ranges('network', cidrLength(family.network), [family.network]),
    ...prefixLengths(named).map((length) =>
      ranges(
        `named-${length}`,
        length,
        named.filter((range) => cidrLength(range) === length),
      ),
    ),
  ];
}
