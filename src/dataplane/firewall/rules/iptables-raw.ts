/**
 * Our part of iptables' `raw` table: the chain TSFLANNEL-RAW and the jump to it at the head of PREROUTING. Docker 28
 * and later drop packets there that are addressed to a container and do not come from its bridge, so our accept rules
 * must come first. Pure.
 */

import { type Cidr, cidrsOverlap, hostCidr, parseCidr } from '../../../lib/net/cidr.ts';
import { mergeCidrs } from '../../../lib/net/cidr-set.ts';
import { iptablesName } from '../../../linux/firewall/interface-names.ts';
import {
  type ChainTable,
  fill,
  jumpFirst,
  rulesOf,
  withdraw,
} from '../../../linux/firewall/iptables-text.ts';
import {
  containerSubnets,
  type FirewallConfig,
  type FirewallFamily,
  formerSubnets,
  memberAddresses,
  uplinks,
} from './config.ts';

/** The name of our chain in the `raw` table of iptables and ip6tables. */
export const RAW_CHAIN = 'TSFLANNEL-RAW';
const PREROUTING = 'PREROUTING';

/**
 * The senders that TSFLANNEL-RAW accepts. `members`: the container network and the members, on the interfaces to other
 * hosts, and the allowed sources. `anybody`: all senders; our nftables table then drops new connections from outside the cluster.
 */
export type RawAccepts = 'members' | 'anybody';

/** The rules of TSFLANNEL-RAW, which accept packets to this host's subnets. */
export function rawChainRules(
  config: FirewallConfig,
  family: FirewallFamily,
  accepts: RawAccepts = 'members',
): readonly string[] {
  // The isolation table decides who reaches a named network.
  const ranges = mergeCidrs(family.named?.local.map(({ range }) => range) ?? []);
  if (accepts === 'anybody')
    return [...ranges, ...containerSubnets(family)].map((to) => `-A ${RAW_CHAIN} -d ${to} -j ACCEPT`);
  const sources = [
    family.network,
    ...formerSubnets(config, family),
    ...memberAddresses(family).map(hostCidr),
  ];
  const subnets = containerSubnets(family);
  // One rule returns packets that are not for this host's subnet, as most are, and the others need not check again. With
  // several subnets there is no such shortcut, because `! -d` takes only one.
  const hasShortcut = subnets.length === 1;
  const destinations = hasShortcut ? [''] : subnets.map((subnet) => ` -d ${subnet}`);
  return [
    ...ranges.map((range) => `-d ${range} -j ACCEPT`),
    ...(hasShortcut ? [`! -d ${family.subnet} -j RETURN`] : []),
    ...destinations.flatMap((to) =>
      sources.flatMap((source) =>
        uplinks(config, family).map((iface) => `-s ${source}${to} -i ${iptablesName(iface)} -j ACCEPT`),
      ),
    ),
    ...destinations.flatMap((to) =>
      (family.allowedSources ?? []).map((source) => `-s ${source}${to} -j ACCEPT`),
    ),
  ].map((rule) => `-A ${RAW_CHAIN} ${rule}`);
}

/** Lines between `*raw` and `COMMIT` that bring the table to these rules; none when all is well. Null removes our chain. */
export function repairRaw(table: ChainTable, rules: readonly string[] | null): readonly string[] {
  if (rules === null) return withdraw(table, PREROUTING, RAW_CHAIN);
  return [...fill(table, RAW_CHAIN, rules), ...jumpFirst(table, PREROUTING, RAW_CHAIN)];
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
