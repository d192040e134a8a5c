/**
 * The sets of the main table that admit the shared network's containers from their other bridges. Such a container has
 * a route only to its host's subnet, so all that it sends to other hosts follows its default route: its own connections
 * with its private address, and its replies with its shared one. Pure.
 *
 * The sets have MACs. Unlike an address, a MAC does not pass to the next container, except with Docker before 28. Their
 * elements are no part of the table's description, because they must not wait for a pass of the firewall.
 */

import { BRIDGE_PREFIX } from '../../../../cluster/state/networks/named-network.ts';
import { type Cidr, cidrContains } from '../../../../lib/net/cidr.ts';
import { type Family, type Ip, ipFamily } from '../../../../lib/net/ip.ts';
import type { Mac } from '../../../../lib/net/mac.ts';
import { FAMILY_WORDS, growingSet, type SetLookup } from '../../../../linux/firewall/nft/nft-text.ts';
import type { LocalBridges } from '../config.ts';
import { ANY_BRIDGE } from '../networks/bridge-filter.ts';
import { LOCAL_BRIDGES_CHAIN } from './local-bridges.ts';

/** The MACs that pass the private-bridge filter. */
export const ALSO_SHARED_SET = 'tsf-also-shared';
/** Each of those MACs, with the shared address that it may use as its source. */
export const SHARED_SOURCES_SET = 'tsf-also-shared-sources';
/** Those shared addresses by themselves. */
export const SHARED_ADDRESSES_SET = 'tsf-also-shared-addresses';
/** Maps each of those MACs and its private address to its shared address, and the other way round. */
export const OTHER_SOURCE_MAP = 'tsf-other-source';
export const ALSO_SHARED_SETS = [
  ALSO_SHARED_SET,
  SHARED_SOURCES_SET,
  SHARED_ADDRESSES_SET,
  OTHER_SOURCE_MAP,
] as const;

export interface ContainerInterface {
  readonly addresses: readonly Ip[];
  readonly mac?: Mac;
}

/** An interface that a container of the shared network has on another network. */
export interface OtherInterface {
  readonly mac: Mac;
  readonly addresses: readonly Ip[];
  /** The container's addresses on the shared network. */
  readonly shared: readonly Ip[];
}

/** Finds the other interfaces of the containers that have an address in `subnets`. Each container is given as its interfaces. */
export function otherInterfaces(
  containers: readonly (readonly ContainerInterface[])[],
  subnets: readonly Cidr[],
): readonly OtherInterface[] {
  const isShared = (ip: Ip): boolean => subnets.some((subnet) => cidrContains(subnet, ip));
  return containers.flatMap((interfaces) => {
    const shared = interfaces.flatMap(({ addresses }) => addresses.filter(isShared));
    if (shared.length === 0) return [];
    return interfaces.flatMap(({ mac, addresses }) =>
      mac && addresses.length > 0 && !addresses.some(isShared) ? { mac, addresses, shared } : [],
    );
  });
}

/** The elements of the sets in the table of one family. */
export function alsoSharedContents(
  interfaces: readonly OtherInterface[],
  family: Family,
): Record<(typeof ALSO_SHARED_SETS)[number], readonly string[]> {
  const isOfFamily = (ip: Ip): boolean => ipFamily(ip) === family;
  const sources = interfaces.flatMap(({ mac, shared }) =>
    shared.filter(isOfFamily).map((ip) => `${mac} . ${ip}`),
  );
  const sharedAddresses = new Set<Ip>();
  const otherSource = new Map<string, Ip>();
  for (const { mac, addresses, shared } of interfaces) {
    const privateIp = addresses.find(isOfFamily);
    const sharedIp = shared.find(isOfFamily);
    if (privateIp === undefined || sharedIp === undefined) continue;
    // Users can give several interfaces one MAC, and nft would refuse the whole table for a key with two values.
    if (otherSource.has(`${mac} . ${privateIp}`) || otherSource.has(`${mac} . ${sharedIp}`)) continue;
    otherSource.set(`${mac} . ${privateIp}`, sharedIp).set(`${mac} . ${sharedIp}`, privateIp);
    sharedAddresses.add(sharedIp);
  }
  return {
    [ALSO_SHARED_SET]: [...new Set(interfaces.map(({ mac }) => mac))].sort(),
    [SHARED_SOURCES_SET]: [...new Set(sources)].sort(),
    [SHARED_ADDRESSES_SET]: [...sharedAddresses].sort(),
    [OTHER_SOURCE_MAP]: Array.from(otherSource, ([key, ip]) => `${key} : ${ip}`).sort(),
  };
}

/**
 * Exempts a container's shared address from the reverse path check. It holds only on the runtime's own bridges, so that a
 * machine on a LAN gains nothing by the MAC, and a named network stays isolated.
 */
export function sharedSourceLookup(family: Family, bridges: LocalBridges | undefined): SetLookup {
  const { ip, type } = FAMILY_WORDS[family];
  const notNamed = bridges?.prefixes.includes(BRIDGE_PREFIX) ? ` iifname != ${ANY_BRIDGE}` : '';
  return {
    set: growingSet(SHARED_SOURCES_SET, `ether_addr . ${type}`, []),
    rule: `ether saddr . ${ip} saddr @${SHARED_SOURCES_SET}${notNamed} jump ${LOCAL_BRIDGES_CHAIN}`,
  };
}
