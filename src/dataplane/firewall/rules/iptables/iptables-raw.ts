/**
 * Our part of iptables' `raw` table: the chain TSFLANNEL-RAW and the jumps to it at the head of PREROUTING. Docker 28
 * and later drop packets there that are addressed to a container and do not come from its bridge, so our accept rules
 * must come first. Pure.
 */

import { isDeepStrictEqual } from 'node:util';
import { type Cidr, cidrsOverlap, hostCidr, parseCidr } from '../../../../lib/net/cidr.ts';
import { mergeCidrs } from '../../../../lib/net/cidr-set.ts';
import { iptablesName } from '../../../../linux/firewall/interface-names.ts';
import {
  type ChainTable,
  deleteChain,
  fill,
  quickPrefixes,
  rulesOf,
} from '../../../../linux/firewall/iptables-text.ts';
import {
  containerSubnets,
  type FirewallConfig,
  type FirewallFamily,
  formerSubnets,
  memberAddresses,
  uplinks,
} from '../config.ts';

/** The name of our chain in the `raw` table of iptables and ip6tables. */
export const RAW_CHAIN = 'TSFLANNEL-RAW';
const PREROUTING = 'PREROUTING';

/**
 * The senders that TSFLANNEL-RAW accepts. `members`: the container network and the members, on the interfaces to other
 * hosts, and the allowed sources. `anybody`: all senders; our nftables table then drops new connections from outside the cluster.
 */
export type RawAccepts = 'members' | 'anybody';

export interface RawRules {
  /** The addresses for which PREROUTING jumps to our chain. Other packets, such as the host's own, are spared the jump. */
  readonly destinations: readonly Cidr[];
  readonly rules: readonly string[];
}

/** The rules that accept packets to this host's containers. */
export function rawRules(
  config: FirewallConfig,
  family: FirewallFamily,
  accepts: RawAccepts = 'members',
): RawRules {
  // The isolation table decides who reaches a named network.
  const ranges = mergeCidrs(family.named?.local.map(({ range }) => range) ?? []);
  const destinations = [...ranges, ...containerSubnets(family).flatMap(quickPrefixes)];
  const sources = [
    family.network,
    ...formerSubnets(config, family),
    ...memberAddresses(family).map(hostCidr),
  ];
  const matches =
    accepts === 'anybody'
      ? destinations.map((to) => `-d ${to}`)
      : [
          ...ranges.map((range) => `-d ${range}`),
          ...sources.flatMap((source) =>
            uplinks(config, family).map((iface) => `-s ${source} -i ${iptablesName(iface)}`),
          ),
          ...(family.allowedSources ?? []).map((source) => `-s ${source}`),
        ];
  return { destinations, rules: matches.map((match) => `-A ${RAW_CHAIN} ${match} -j ACCEPT`) };
}

/** Lines between `*raw` and `COMMIT` that bring the table to these rules; none when all is well. Null removes our chain. */
export function repairRaw(table: ChainTable, wanted: RawRules | null): readonly string[] {
  const deletions = ourJumps(table).map((jump) => jump.replace('-A', '-D'));
  if (wanted === null) return [...deletions, ...deleteChain(table, RAW_CHAIN)];
  const jumps = wanted.destinations.map((to) => `-d ${to} -j ${RAW_CHAIN}`);
  const isInPlace =
    rawComesFirst(table) &&
    isDeepStrictEqual(
      ourJumps(table),
      jumps.map((jump) => `-A ${PREROUTING} ${jump}`),
    );
  const insertions = jumps.map((jump, index) => `-I ${PREROUTING} ${index + 1} ${jump}`);
  return [...fill(table, RAW_CHAIN, wanted.rules), ...(isInPlace ? [] : [...deletions, ...insertions])];
}

/** Whether there are jumps to our chain, and no other rule precedes any of them. */
export function rawComesFirst(table: ChainTable): boolean {
  const jumps = ourJumps(table);
  return jumps.length > 0 && isDeepStrictEqual(jumps, rulesOf(table, PREROUTING).slice(0, jumps.length));
}

/** Includes the one jump for all packets of version 0.2.0. */
function ourJumps(table: ChainTable): readonly string[] {
  return rulesOf(table, PREROUTING).filter((rule) => rule.endsWith(` -j ${RAW_CHAIN}`));
}

/** Whether Docker's rules in the `raw` table drop packets to any address in `subnet` that are not from its bridge. */
export function rawDrops(table: ChainTable, subnet: Cidr): boolean {
  return rulesOf(table, PREROUTING).some((rule) => {
    const [, text = ''] = /^-A \S+ -d (\S+) ! -i \S+ (?:-p .*)?-j DROP$/.exec(rule) ?? [];
    const dst = parseCidr(text);
    return dst !== undefined && cidrsOverlap(dst, subnet);
  });
}

/** Whether a rule in the `nat` table masquerades packets from `subnet`. */
export function masquerades(nat: ChainTable, subnet: Cidr): boolean {
  return rulesOf(nat, 'POSTROUTING').some((rule) => {
    const [found, from] = /^-A POSTROUTING(?: -s (\S+))?(?:(?: !)? -o \S+)? -j MASQUERADE\b/.exec(rule) ?? [];
    const source = parseCidr(from ?? '');
    return found !== undefined && (source === undefined || cidrsOverlap(source, subnet));
  });
}
