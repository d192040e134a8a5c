/**
 * The guard: nftables rules that keep outsiders from a host which we have made more open than it was. They name bridges
 * and no peers, so they stay correct without an agent, also after `down` and after a reboot. Pure.
 */
import type { Family } from '../net/ip.ts';
import { anyOf, baseChain, table } from './nft-text.ts';

/** Our nftables table, of family ip or ip6. While an agent is in charge it holds all our rules, after that the guard. */
export const NFT_TABLE = 'tsflannel';
/** The priority of our filter chains: before every chain that others are likely to have. */
export const FILTER_PRIORITY = 'filter - 10';

/** The reasons for a guard on this host, in one address family. */
export interface Guard {
  /** The bridges into which Docker or firewalld lets anybody. */
  readonly openBridges: readonly string[];
  /** True if we turned forwarding on, and no policy of iptables keeps strangers from using this host as their router. */
  readonly guardsRouting: boolean;
}

/**
 * Rules that forward only packets from or to a bridge. The accepts come first, because a NIC has no kind and so matches no
 * comparison.
 */
export const ROUTER_GUARD: readonly string[] = [
  'meta iifkind "bridge" accept',
  'meta oifkind "bridge" accept',
  'drop',
];

/**
 * The rule that lets only answers and packets for published ports into Docker's bridges. `strangers` is a condition that
 * limits the rule to some senders.
 */
export function bridgeGuard(openBridges: readonly string[], strangers = ''): readonly string[] {
  if (openBridges.length === 0) return [];
  const bridges = anyOf(openBridges);
  return [`oifname ${bridges} iifname != ${bridges} ${strangers}ct state new ct status ! dnat drop`];
}

/** The table with nothing but the guard; empty where there is nothing to guard against. */
export function guardRuleset(family: Family, { openBridges, guardsRouting }: Guard): string {
  const rules = [...bridgeGuard(openBridges), ...(guardsRouting ? ROUTER_GUARD : [])];
  if (rules.length === 0) return '';
  return table(family, NFT_TABLE, [baseChain('forward', 'filter', 'forward', FILTER_PRIORITY, rules)]);
}
