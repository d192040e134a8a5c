/**
 * The ingress filter: nftables rules that block outside traffic which would otherwise get into the Docker
 * bridges that were opened to any sender for the cluster's traffic. The rules name bridges and no peers, so
 * they stay correct without an agent, also after `down` and after a reboot. Pure.
 */

import type { Family } from '../../../../lib/net/ip.ts';
import { FORWARD } from '../../../../linux/firewall/hooks.ts';
import { isMatchable } from '../../../../linux/firewall/interface-names.ts';
import { baseChain, type Table } from '../../../../linux/firewall/nft/nft-description.ts';
import { anyOf, FAMILY_WORDS } from '../../../../linux/firewall/nft/nft-text.ts';

/** The name of our main nftables table. It holds the agent's rules, and after `down` only the ingress filter. */
export const NFT_TABLE = 'tsflannel';

/** The match for packets that enter or leave Docker's bridges; empty if no bridge has a name that nft can match. */
export function crossing(openBridges: readonly string[], way: 'in' | 'out'): readonly string[] {
  const names = openBridges.filter(isMatchable);
  if (names.length === 0) return [];
  const bridges = anyOf(names);
  return [
    way === 'in' ? `oifname ${bridges} iifname != ${bridges}` : `iifname ${bridges} oifname != ${bridges}`,
  ];
}

/** Our main table with only the ingress filter; none if nothing needs protection. */
export function ingressFilterTables(family: Family, openBridges: readonly string[]): readonly Table[] {
  const rules = crossing(openBridges, 'in').map(
    (entering) => `${entering} ct state new ct status ! dnat drop`,
  );
  const chains = [baseChain('tsf-forward', FORWARD.ingressFilter, rules)];
  return rules.length === 0 ? [] : [{ family: FAMILY_WORDS[family].ip, sets: [], chains }];
}

/** The bridges that the text of an ingress filter protects. */
export function openBridgesIn(rules: string): readonly string[] {
  const [, names = ''] = /\boifname (.*?) iifname /.exec(rules) ?? [];
  return [...names.matchAll(/"([^"]+)"/g)].map(([, name = '']) => name.replace(/\\\*$/, '*'));
}
