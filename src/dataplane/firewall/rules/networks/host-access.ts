/**
 * The rules that let this host's programs reach a named network on other hosts. Source NAT gives their connections the
 * address of this host's gateway, which peers accept like a container's address, so peers need no extra rules. Pure.
 */

import { gatewayOf } from '../../../../cluster/state/networks/named-network.ts';
import { OUTPUT } from '../../../../linux/firewall/hooks.ts';
import { baseChain, type Chain, type Recheck } from '../../../../linux/firewall/nft/nft-description.ts';
import type { FirewallNetwork } from '../config.ts';

/**
 * The source NAT rules for postrouting. `leaves` is the nft expression that matches packets for other hosts. The rules
 * require a local source address, so they skip forwarded packets.
 */
export function hostAccessNat(local: readonly FirewallNetwork[], leaves: string): readonly string[] {
  return local
    .filter(({ hostAccess }) => hostAccess === true)
    .map(
      ({ range, slice }) => `ip daddr ${range} ${leaves} fib saddr type local snat to ${gatewayOf(slice)}`,
    );
}

export function hostAccessChains(local: readonly FirewallNetwork[]): readonly Chain[] {
  // NAT rules see only a connection's first packet, so a filter is needed to end connections that began
  // before access was revoked.
  const ended = local
    .filter(({ hostAccess }) => hostAccess === false)
    .map(
      ({ range, slice }) =>
        `ip daddr ${range} ip daddr != ${slice} ct direction original fib saddr type local drop`,
    );
  return ended.length > 0 ? [baseChain('tsf-access-ended', OUTPUT.hostAccess, ended)] : [];
}

/**
 * The requests to delete the conntrack entries of this host's connections to networks to which it has no
 * access. Otherwise they would continue: the NAT rule that drops them sees only a first packet, and peers
 * accept a program that binds to the gateway's address.
 */
export function hostAccessRechecks(local: readonly FirewallNetwork[]): readonly Recheck[] {
  return local
    .filter(({ hostAccess }) => hostAccess !== true)
    .map(({ range, slice }) => ({ kind: 'forbidden', from: gatewayOf(slice), to: range, except: slice }));
}
