/**
 * The private-bridge filter keeps containers that are not on the shared network from that network's containers on other
 * hosts, as their runtime does on their own host. The runtime masquerades them to this host's address, which the other
 * hosts trust, so only this host can tell them apart. Pure.
 *
 * The filter sees only first packets. It drops them and does not reject them: a new container may connect before the
 * agent knows that it is on the shared network too, and its retransmission then succeeds.
 */
import { cidrContains, cidrLength, cidrOf, cidrSize } from '../../../../lib/net/cidr.ts';
import { type Ip, ipFromBigInt, sortedIps } from '../../../../lib/net/ip.ts';
import { regularChain, type Table } from '../../../../linux/firewall/nft/nft-description.ts';
import { FAMILY_WORDS, growingSet } from '../../../../linux/firewall/nft/nft-text.ts';
import { containerSubnets, type FirewallConfig, peerSources } from '../config.ts';
import { localBridgeRules } from './local-bridges.ts';
import { type Context, containerBridge } from './table-context.ts';

export const PRIVATE_BRIDGES_CHAIN = 'tsf-private-bridges';
/** The set of `FirewallConfig.alsoShared`. */
export const ALSO_SHARED_SET = 'tsf-also-shared';

/**
 * The other addresses of the containers on the shared network. Such a container sends from one of them if its default
 * route is on another network.
 */
export function alsoSharedAddresses({ engine, families }: FirewallConfig): readonly Ip[] {
  const subnets = families.flatMap(containerSubnets);
  const isShared = (ip: Ip): boolean => subnets.some((subnet) => cidrContains(subnet, ip));
  return (engine?.multihomed ?? [])
    .filter((addresses) => addresses.some(isShared))
    .flatMap((addresses) => addresses.filter((ip) => !isShared(ip)));
}

/** The chain for first packets from outside the container network to another host's subnet, with its set. */
export function privateBridgeFilter(context: Context): Pick<Table, 'sets' | 'chains'> {
  const { config, family, f, ip } = context;
  const sharedBridge = containerBridge(context);
  const chain = regularChain(PRIVATE_BRIDGES_CHAIN, [
    'ct status expected,dnat return',
    `${ip} saddr @${ALSO_SHARED_SET} return`,
    ...(family.allowedSources ? [`${ip} saddr @tsf-allowed-sources return`] : []),
    // A VPN container on the shared network may pass on its clients' packets.
    ...(sharedBridge === null ? [] : [`iifname ${sharedBridge} return`]),
    `${toHostItself(context)} return`,
    ...localBridgeRules(config.localBridges, 'drop'),
  ]);
  const set = growingSet(ALSO_SHARED_SET, FAMILY_WORDS[f].type, sortedIps(config.alsoShared ?? [], f));
  return { sets: [set], chains: [chain] };
}

/**
 * Matches the first two addresses of a subnet. They belong to its host and have its published ports, and DNS gives the
 * first for a host behind NAT. If the subnets differ in size, the largest decides, so that no container matches.
 */
function toHostItself({ config, family, f, ip }: Context): string {
  const length = peerSources(config, family).reduce(
    (shortest, { subnet }) => Math.min(shortest, cidrLength(subnet)),
    cidrLength(family.subnet),
  );
  const mask = ipFromBigInt(f, cidrSize(cidrOf(family.base, length)) - 2n);
  return `${ip} daddr & ${mask} == ${ipFromBigInt(f, 0n)}`;
}
