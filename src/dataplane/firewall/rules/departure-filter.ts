/**
 * The departure filter drops containers' packets for other hosts while a member lacks its routes: after `down`, and at a
 * boot before the agent. They would otherwise follow the default route. Pure.
 *
 * An unreachable route would also catch the host's own packets and all replies, which must pass, because `down` is the
 * rescue from a range that overlaps another network. The filter takes the place of the table that counts packets to
 * peers, so an agent of any version removes it, and the main table's boot filters load as without it.
 */

import { bridgeRanges, type Interfaces } from '../../../lib/net/bridges.ts';
import { type Cidr, cidrFamily } from '../../../lib/net/cidr.ts';
import { mergeCidrs } from '../../../lib/net/cidr-set.ts';
import { FAMILIES } from '../../../lib/net/ip.ts';
import { FORWARD } from '../../../linux/firewall/hooks.ts';
import { isMatchable } from '../../../linux/firewall/interface-names.ts';
import { baseChain, type Table } from '../../../linux/firewall/nft/nft-description.ts';
import { anyOf, FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import type { LocalBridges } from './config.ts';

export interface Departures {
  /** The container network, and any subnets that hosts still hold outside it. */
  readonly ranges: readonly [Cidr, ...Cidr[]];
  /** The bridges of this host's containers. */
  readonly bridges: LocalBridges;
}

/** Adds the bridges that have one of this host's `subnets` to `local`, whatever their names and ports. */
export function withSubnetBridges(
  local: LocalBridges,
  interfaces: Interfaces,
  subnets: readonly Cidr[],
): LocalBridges {
  const own = bridgeRanges(interfaces, subnets).map(({ bridge }) => bridge);
  return {
    ...local,
    names: [...local.names, ...own.filter(isMatchable)],
    exceptions: local.exceptions.filter((name) => !own.includes(name)),
  };
}

/** The filter's table for each address family of the ranges. */
export function departureTables({ ranges, bridges }: Departures): readonly Table[] {
  return FAMILIES.flatMap((f) => {
    const { ip } = FAMILY_WORDS[f];
    const remote = mergeCidrs(ranges.filter((range) => cidrFamily(range) === f));
    if (remote.length === 0) return [];
    const rules = [
      `${ip} daddr != ${remote.length === 1 ? remote[0] : `{ ${remote.join(', ')} }`} accept`,
      'ct direction reply accept',
      // flanneld may have taken over.
      'oifname "flannel*" accept',
      ...onBridges('oifname', bridges).map((match) => `${match} accept`),
      ...onBridges('iifname', bridges).map((match) => `${match} drop`),
    ];
    return { family: ip, sets: [], chains: [baseChain('tsf-departures', FORWARD.ingressFilter, rules)] };
  });
}

function onBridges(
  side: 'iifname' | 'oifname',
  { names, prefixes, exceptions }: LocalBridges,
): readonly string[] {
  const unless = exceptions.length === 0 ? '' : ` ${side} != ${anyOf(exceptions)}`;
  return [anyOf(names), ...prefixes.map((prefix) => `"${prefix}*"`)].map(
    (each) => `${side} ${each}${unless}`,
  );
}
