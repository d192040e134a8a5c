/**
 * The guard: nftables rules that block outside traffic which our own changes (IP forwarding, opened Docker bridges)
 * would otherwise let in. The rules name bridges and no peers, so they stay correct without an agent, also after `down`
 * and after a reboot. Pure.
 */
import type { Family } from '../net/ip.ts';
import { isMatchable } from './interface-names.ts';
import { filterChain, type Table } from './nft-description.ts';
import { anyOf, FAMILY_WORDS, tableText } from './nft-text.ts';

/** The name of our main nftables table. It holds the agent's rules, and after `down` only the guard rules. */
export const NFT_TABLE = 'tsflannel';
/** The priority of our filter chains: before every chain that others are likely to have. */
export const FILTER_PRIORITY = 'filter - 10';

/** What the guard rules must protect from hosts outside the cluster, in one address family. */
export interface Guard {
  /** The bridges that Docker or firewalld leaves open to any sender. */
  readonly openBridges: readonly string[];
  /** True if we turned forwarding on, and no iptables policy stops other machines from routing through this host. */
  readonly guardsRouting: boolean;
}

/**
 * Rules that let this host forward only packets from or to a bridge. They are two accepts and a drop, because a single
 * drop with `!= "bridge"` would miss physical NICs, which have no interface kind to compare.
 */
export const ROUTER_GUARD: readonly string[] = [
  'meta iifkind "bridge" accept',
  'meta oifkind "bridge" accept',
  'drop',
];

/**
 * The rule that lets only replies and packets for published ports into Docker's bridges. `strangers` is an optional nft
 * match that limits the drop to some source addresses. A bridge whose name nft cannot write is left out.
 */
export function bridgeGuard(openBridges: readonly string[], strangers = ''): readonly string[] {
  const names = openBridges.filter(isMatchable);
  if (names.length === 0) return [];
  const bridges = anyOf(names);
  return [`oifname ${bridges} iifname != ${bridges} ${strangers}ct state new ct status ! dnat drop`];
}

/** Our main table with only the guard rules; none if nothing needs protection. */
export function guardTables(family: Family, { openBridges, guardsRouting }: Guard): readonly Table[] {
  const rules = [...bridgeGuard(openBridges), ...(guardsRouting ? ROUTER_GUARD : [])];
  const chains = [filterChain('forward', 'forward', FILTER_PRIORITY, rules)];
  return rules.length === 0 ? [] : [{ family: FAMILY_WORDS[family].ip, sets: [], chains }];
}

/** The same as input for nft, which loads it at boot. */
export function guardRuleset(family: Family, guard: Guard): string {
  return guardTables(family, guard)
    .map((table) => tableText(NFT_TABLE, table))
    .join('');
}
