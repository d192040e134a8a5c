/**
 * The rules that let this host's programs reach a named network on other hosts. Source NAT gives their connections the
 * address of this host's gateway, which peers accept as they accept any container, so no other host changes. Pure.
 */
import { gatewayOf } from '../../../cluster/state/named-network.ts';
import { type Chain, filterChain } from '../../../linux/firewall/nft-description.ts';
import { ANY_BRIDGE } from './bridge-filter.ts';
import type { FirewallNetwork } from './config.ts';

/** The NAT rules for postrouting. `leaves` matches packets for other hosts. A forwarded packet has no local source. */
export function hostAccessNat(local: readonly FirewallNetwork[], leaves: string): readonly string[] {
  return local
    .filter(({ hostAccess }) => hostAccess === true)
    .map(
      ({ range, slice }) => `ip daddr ${range} ${leaves} fib saddr type local snat to ${gatewayOf(slice)}`,
    );
}

export function hostAccessChains(local: readonly FirewallNetwork[]): readonly Chain[] {
  // Other hosts may send only replies to the gateway of an internal network. This runs before they are translated back.
  const replies = local
    .filter(({ internal, hostAccess }) => internal && hostAccess)
    .map(({ slice }) => `ip daddr ${gatewayOf(slice)}`)
    .flatMap((to) => [
      `${to} ct direction reply accept`,
      `${to} iifname != "lo" iifname != ${ANY_BRIDGE} drop`,
    ]);
  // NAT rules see only the first packet of a connection, so those from a time with access need a filter to end.
  const ended = local
    .filter(({ hostAccess }) => hostAccess === false)
    .map(
      ({ range, slice }) =>
        `ip daddr ${range} ip daddr != ${slice} ct direction original fib saddr type local drop`,
    );
  return [
    filterChain('tsf-access-replies', 'prerouting', 'mangle', replies),
    filterChain('tsf-access-ended', 'output', 'filter', ended),
  ].filter(({ rules }) => rules.length > 0);
}
