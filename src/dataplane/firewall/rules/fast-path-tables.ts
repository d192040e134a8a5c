/**
 * The nftables tables of the fast path in one address family. Pure.
 *
 * A flowtable takes packets of known TCP connections from the interface where they arrive straight to the one where they
 * leave, past routing and all chains of the family. A connection gets in only after its packets have passed every rule of
 * this host in both directions. Two things must still happen to each packet, so a second table, of family netdev, does
 * them before the flowtable: the check for forged sources, and the count that tells which peers are busy.
 */
import { cidrFamily } from '../../../lib/net/cidr.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { isMatchable, nftName } from '../../../linux/firewall/interface-names.ts';
import {
  type Chain,
  filterChain,
  type Table,
  type TableName,
} from '../../../linux/firewall/nft-description.ts';
import { anyOf, FAMILY_WORDS } from '../../../linux/firewall/nft-text.ts';
import { type FirewallConfig, type FirewallFamily, familyOf, peerSources } from './config.ts';
import { sourceLookups } from './main-table.ts';
import { trafficCounters } from './traffic-table.ts';

/**
 * The name shared by the fast path's two tables (ip or ip6, and netdev). It differs between IPv4 and IPv6, because both
 * have a table in the netdev family.
 */
export const FAST_PATH_TABLE: Readonly<Record<Family, TableName>> = {
  4: 'tsflannel-fast',
  6: 'tsflannel-fast6',
};

/** A hook priority that runs after all chains of other programs, but before conntrack confirms a connection. */
const LAST = '2147483000';
/**
 * Matches unmarked packets. Marked ones stay off the fast path, because other programs route, shape or count by marks.
 * The mask ignores 0x40000000, which we set ourselves for Docker's nftables backend.
 */
const UNMARKED = 'meta mark & 0xbfffffff == 0 ct mark 0';

/**
 * The interfaces to other hosts that the fast path serves. In an encrypted network that is only the tunnel's device,
 * because packets on the fast path bypass the chain that drops unencrypted traffic.
 */
export function fastUplinks(config: FirewallConfig, family: FirewallFamily): readonly string[] {
  if (family.tunnel !== null && family.clearTextPeers !== undefined) return [family.tunnel.device];
  return [...new Set(peerSources(config, family).map(({ iface }) => iface))];
}

/**
 * The fast path's two tables; none while this host has no containers or no peers. The interfaces in
 * `uplinks` must exist.
 */
export function fastPathTables(
  config: FirewallConfig,
  family: FirewallFamily,
  uplinks: readonly string[],
): readonly Table[] {
  const { bridge } = family;
  if (bridge === undefined || !isMatchable(bridge) || uplinks.length === 0 || uplinks.includes(bridge))
    return [];
  return [flowTable(family, bridge, uplinks), ingressTable(config, family, bridge, uplinks)];
}

function flowTable({ network, subnet }: FirewallFamily, bridge: string, uplinks: readonly string[]): Table {
  const family = cidrFamily(network);
  const { ip, type } = FAMILY_WORDS[family];
  const [source, destination] = [`${ip} saddr . tcp sport`, `${ip} daddr . tcp dport`];
  const [forth, back] = [`${source} . ${destination}`, `${destination} . ${source}`];
  // The set `passed` has an entry for each direction of a connection in which a packet has just passed all rules.
  // While the set is full, further connections are forwarded without the fast path.
  const declaration = [
    `type ${type} . inet_service . ${type} . inet_service`,
    'size 65536',
    'flags dynamic,timeout',
    'timeout 2s',
  ];
  const chains = [
    filterChain('postrouting', 'postrouting', LAST, [
      `${ip} saddr ${network} ${ip} daddr ${network} ${UNMARKED} ct status assured update @passed { ${forth} }`,
    ]),
    filterChain('forward', 'forward', LAST, [
      `${ip} saddr ${subnet} iifname ${nftName(bridge)} oifname ${anyOf(uplinks)} ${forth} @passed ${back} @passed flow add @established`,
    ]),
  ];
  const flowtables = [{ name: 'established', devices: [bridge, ...uplinks] }];
  return { family: ip, flowtables, sets: [{ name: 'passed', declaration, elements: [] }], chains };
}

function ingressTable(
  config: FirewallConfig,
  family: FirewallFamily,
  bridge: string,
  uplinks: readonly string[],
): Table {
  const { network, subnet, clearTextPeers } = family;
  const f = familyOf(family);
  const { ip } = FAMILY_WORDS[f];
  const chain = (name: string, device: string, rules: readonly string[]): readonly Chain[] =>
    rules.length === 0 ? [] : [filterChain(name, `ingress device ${nftName(device)}`, '-10', rules)];
  // An encrypted tunnel checks sources itself.
  const lookups = clearTextPeers === undefined ? sourceLookups(config, family) : [];
  const checks = lookups.map(({ rule }) => rule);
  if (checks.length > 0) checks.push(`${ip} saddr ${network} ${ip} daddr ${subnet} meta l4proto tcp drop`);
  const counters = trafficCounters(config, family);
  const counting = counters.map(({ rule }) => rule);
  return {
    family: 'netdev',
    sets: [...lookups, ...counters].map(({ set }) => set),
    chains: [
      ...uplinks.flatMap((uplink, index) => chain(`sources-${index}`, uplink, checks)),
      ...chain('traffic', bridge, counting),
    ],
  };
}
