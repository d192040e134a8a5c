/**
 * The subnet filter: nftables rules that keep external hosts out of this host's IPv6 subnet once the agent's rules
 * are gone. It is needed if Docker writes no IPv6 firewall rules, which is the default up to version 26. The FORWARD
 * policy and the routing filter then protect Docker's bridges only in IPv4. The subnet filter is a chain of the main
 * table, so an agent of any version replaces it. Pure.
 */

import { type Cidr, parseCidr } from '../../../../lib/net/cidr.ts';
import { FORWARD } from '../../../../linux/firewall/hooks.ts';
import { baseChain, type Chain, type Table } from '../../../../linux/firewall/nft/nft-description.ts';
import { containerSubnets, type FirewallFamily } from '../config.ts';
import { crossing } from './ingress-filter.ts';

export const SUBNET_FILTER_CHAIN = 'tsf-subnet-filter';
/** The most subnets that stay closed. The oldest are forgotten first. */
export const CLOSED_SUBNETS_MAX = 256;

/** The IPv6 subnets that an agent has closed to external hosts, because it turned forwarding on. */
export interface ClosedSubnets {
  /** The container network. Its addresses pass the filter, so that flannel can take over again. */
  readonly network: Cidr;
  readonly subnets: readonly Cidr[];
}

/** A closed subnet on one of Docker's bridges. */
export interface FilteredSubnet {
  readonly network: Cidr;
  readonly subnet: Cidr;
  readonly bridges: readonly string[];
}

/** Adds this host's subnets to those that were closed earlier. */
export function withOwnSubnets(earlier: ClosedSubnets | undefined, family: FirewallFamily): ClosedSubnets {
  const subnets = new Set([...containerSubnets(family), ...(earlier?.subnets ?? [])]);
  return { network: family.network, subnets: [...subnets].slice(0, CLOSED_SUBNETS_MAX) };
}

/** The chain of the subnet filter; none if there is nothing to close. */
export function subnetFilterChains(filtered: readonly FilteredSubnet[]): readonly Chain[] {
  const rules = filtered.flatMap(({ network, subnet, bridges }) =>
    crossing(bridges, 'in').map(
      (entering) =>
        `ip6 daddr ${subnet} ip6 saddr != ${network} ${entering} ct state new ct status ! dnat drop`,
    ),
  );
  return rules.length === 0 ? [] : [baseChain(SUBNET_FILTER_CHAIN, FORWARD.ingressFilter, rules)];
}

/** The main table with only the subnet filter; none if there is nothing to close. */
export function subnetFilterTables(filtered: readonly FilteredSubnet[]): readonly Table[] {
  const chains = subnetFilterChains(filtered);
  return chains.length === 0 ? [] : [{ family: 'ip6', sets: [], chains }];
}

/** The subnets that the rules of a main table close, by the subnet filter or by an agent's ingress filter. */
export function closedSubnetsIn(rules: readonly string[]): ClosedSubnets | undefined {
  const find = (pattern: RegExp): readonly Cidr[] =>
    rules.flatMap((rule) => parseCidr(pattern.exec(rule)?.[1] ?? '') ?? []);

  const [network] = find(/\bip6 saddr != (\S+) (?:oifname .* drop|.*goto tsf-ingress)$/);
  const subnets = find(/(?:^|ct original )ip6 daddr (\S+) ip6 saddr != .* drop$/);
  return network === undefined || subnets.length === 0 ? undefined : { network, subnets };
}
