/**
 * Describes the nftables table that spreads connections to service addresses over the replicas. Pure.
 *
 * The client's host applies destination NAT, and only to packets from the network's own bridge, or from a host with access.
 * Afterwards the packet is one between two containers of the network, and takes their usual path.
 */

import { HELD_SET, portRecord, UNSERVED_SET } from '../../dataplane/firewall/rules/common/drop-record.ts';
import {
  REFUSAL,
  REFUSE_CHAIN,
  RETRY_CHAIN,
  RETRY_SETS,
} from '../../dataplane/firewall/rules/common/resets.ts';
import { ANY_BRIDGE } from '../../dataplane/firewall/rules/networks/bridge-filter.ts';
import { cached, concat } from '../../lib/collections/immutable.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { OUTPUT, POSTROUTING, PREROUTING } from '../../linux/firewall/hooks.ts';
import { nftName } from '../../linux/firewall/interface-names.ts';
import {
  baseChain,
  type NamedSet,
  regularChain,
  type Table,
} from '../../linux/firewall/nft/nft-description.ts';
import { growingSet, hashedDnat, intervalSet, verdictMap } from '../../linux/firewall/nft/nft-text.ts';

export const SERVICES_TABLE = 'tsflannel-services';
/** The set of all replicas that the table leads to, or that may have connections. */
export const REPLICAS_SET = 'tsf-replicas';

/** A named network that has services. */
export interface BalancedNetwork {
  readonly bridge: string;
  /** The subnet of the service addresses. */
  readonly pool: Cidr;
  /** Whether the programs of this host may use the network. */
  readonly hasHostAccess: boolean;
  readonly services: readonly BalancedService[];
}

export interface BalancedService {
  readonly address: Ip;
  /** The replicas that get new connections from this host, in a fixed order. */
  readonly active: readonly Ip[];
  /** The active replicas that are on this host. */
  readonly local: readonly Ip[];
  /** The replicas that may have connections. */
  readonly reachable: readonly Ip[];
  /** Set if all replicas' hosts have outdated container lists. Packets are then dropped, so that clients retry. */
  readonly awaitsList?: true;
}

/**
 * Matches a stray reset to a replica, which the table drops. A replica's segment outside the TCP window is
 * invalid to conntrack, and misses the NAT. The client, or this host if it masquerades, knows no such
 * connection and sends a reset, which the replica would accept. Dropping that reset, rather than the segment,
 * loses no data of a direct connection that conntrack has lost track of.
 */
const STRAY_RESET = `ct state invalid tcp flags rst ip daddr @${REPLICAS_SET}`;

export function balancingTables(networks: readonly BalancedNetwork[]): readonly Table[] {
  if (networks.length === 0) return [];
  const served = concat(networks.map(({ services }) => services)).filter(
    ({ active, awaitsList }) => active.length > 0 || awaitsList,
  );
  const parts = served.map(partsOf);
  const toService = `oifname ${ANY_BRIDGE} ct original ip daddr @tsf-pools`;
  const sets: readonly NamedSet[] = [
    intervalSet(
      'tsf-pools',
      'ipv4_addr',
      networks.map(({ pool }) => pool),
    ),
    verdictMap(
      'tsf-services',
      'ipv4_addr',
      parts.map(({ jump }) => jump),
    ),
    growingSet('tsf-loops', 'ipv4_addr . ipv4_addr', concat(parts.map(({ loops }) => loops))),
    growingSet(REPLICAS_SET, 'ipv4_addr', concat(parts.map(({ replicas }) => replicas))),
    portRecord(UNSERVED_SET).set,
    portRecord(HELD_SET).set,
    ...RETRY_SETS,
    ...concat(parts.map(({ maps }) => maps)),
  ];
  const chains = [
    ...parts.map(({ chain }) => chain),
    REFUSE_CHAIN,
    regularChain('tsf-hold', [portRecord(HELD_SET).rule, 'drop']),
    regularChain('tsf-balance', [
      'ip daddr vmap @tsf-services',
      portRecord(UNSERVED_SET).rule,
      'goto tsf-refuse',
    ]),
    baseChain('tsf-prerouting', PREROUTING.services, [
      'ip daddr != @tsf-pools accept',
      ...networks.map(({ bridge, pool }) => `iifname ${nftName(bridge)} ip daddr ${pool} goto tsf-balance`),
    ]),
    baseChain('tsf-output', OUTPUT.services, [
      ...networks.flatMap(({ hasHostAccess, pool }) =>
        hasHostAccess ? `ip daddr ${pool} goto tsf-balance` : [],
      ),
      'ip daddr @tsf-pools goto tsf-refuse',
    ]),
    // Masquerade connections to a replica on this host, so that it replies through the NAT and not straight to the
    // client. With br_netfilter, bridged frames between two containers pass the NAT anyway. They have no input
    // interface in this hook, so the first rule does not match, and they keep their source address.
    baseChain('tsf-postrouting', POSTROUTING.services, [
      `iifname ${ANY_BRIDGE} ${toService} masquerade`,
      `ip saddr . ip daddr @tsf-loops ${toService} masquerade`,
      `${toService} fib saddr type local masquerade`,
    ]),
    RETRY_CHAIN,
    baseChain('tsf-replies', PREROUTING.resets, [
      `${REFUSAL} ct original ip daddr @tsf-pools goto tsf-retry`,
      // Drop packets that missed the NAT because conntrack did not accept them: they would loop on the pool's route.
      'iif "lo" ip daddr @tsf-pools drop',
      `${STRAY_RESET} iifname ${ANY_BRIDGE} drop`,
    ]),
    baseChain('tsf-own-resets', OUTPUT.resets, [`${STRAY_RESET} drop`]),
  ];
  return [{ family: 'ip', sets, chains }];
}

/** What one service adds to the table. */
const partsOf = cached((service: BalancedService) => {
  const { address, active, reachable, local } = service;
  const suffix = address.replaceAll('.', '-');
  // Choose the replica by a hash, so that an idle connection reaches the same replica after conntrack has forgotten it.
  const choice =
    active.length === 0
      ? { sets: [], rule: 'goto tsf-hold' }
      : hashedDnat(`tsf-active-${suffix}`, 'ip saddr . th sport', active);
  const chain = regularChain(`tsf-to-${suffix}`, [choice.rule]);
  return {
    chain,
    maps: choice.sets,
    jump: `${address} : goto ${chain.name}`,
    loops: local.map((ip) => `${ip} . ${ip}`),
    replicas: [...new Set([...active, ...reachable])],
  };
});
