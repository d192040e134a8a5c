/**
 * The policy rules that cut a local container off from hosts that have not yet confirmed receiving its identity.
 * Pure.
 */
import { isGateway } from '../../dataplane/firewall/rules/restricted/egress.ts';
import { cidrBase, cidrLength, netmask } from '../../lib/net/cidr.ts';
import { type Chain, type NamedSet, regularChain } from '../../linux/firewall/nft/nft-description.ts';
import { growingSet } from '../../linux/firewall/nft/nft-text.ts';
import type { NetworkWithSlice } from '../catalog/container-networks.ts';
import type { Closure } from '../catalog/unconfirmed.ts';
import { ATTEMPT_RECORD } from './attempt-record.ts';

/** The set of blocked pairs: a local container's address, and the base address of another host's slice. */
export function closedSet(closures: readonly Closure[]): NamedSet {
  const pairs = closures.flatMap(({ addresses, slice }) =>
    addresses.map((address) => `${address} . ${cidrBase(slice)}`),
  );
  return growingSet('tsf-closed', 'ipv4_addr . ipv4_addr', pairs);
}

/** The chain that filters a network's packets that match `closedSet`, and the rules that jump to that chain. */
export function closingRules({ id, range, slice, policy }: NetworkWithSlice): {
  readonly chains: readonly Chain[];
  readonly jumps: readonly string[];
} {
  if (policy !== 'enforce') return { chains: [], jumps: [] };
  const chain = regularChain(`tsf-closed-${id}`, [
    // Traffic of a host itself, from or to its gateway address, does not depend on container identities.
    `${isGateway('ip saddr', range)} return`,
    `${isGateway('ip daddr', range)} return`,
    // Let established TCP connections pass: they are still between the containers for which they were permitted.
    'ct state established tcp flags ! syn return',
    `ct direction original jump ${ATTEMPT_RECORD.chain.name}`,
    'drop',
  ]);
  const mask = netmask(4, cidrLength(slice));
  const jumps = [
    `ip saddr . ip daddr & ${mask} @tsf-closed jump ${chain.name}`,
    `ip daddr . ip saddr & ${mask} @tsf-closed jump ${chain.name}`,
  ];
  return { chains: [chain], jumps };
}
