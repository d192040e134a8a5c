/**
 * The nftables sets by which packets of named networks are classified, each with the match that looks a packet up. Pure.
 *
 * All are hash sets with a masked address as the key, one for each prefix length in use, and usually there is
 * one length. Sets about peers are keyed by the address bits that hold the slot, the number of a host's slice
 * (subnet) of a range. A host's slot is the same in every network, so no set grows with networks times hosts.
 */

import { hostCapacity, sliceLength } from '../../../../cluster/state/networks/named-network.ts';
import { type Cidr, cidrBase, cidrLength, netmask } from '../../../../lib/net/cidr.ts';
import { commonPrefix, mergeCidrs } from '../../../../lib/net/cidr-set.ts';
import { type Ip, ipFromBigInt, ipToBigInt } from '../../../../lib/net/ip.ts';
import { nftName } from '../../../../linux/firewall/interface-names.ts';
import type { NamedSet, ObjectName } from '../../../../linux/firewall/nft/nft-description.ts';
import {
  hashSet,
  intervalSet,
  prefixLengths,
  type SetLookup,
} from '../../../../linux/firewall/nft/nft-text.ts';
import {
  type FirewallConfig,
  type FirewallFamily,
  type FirewallNetwork,
  type FirewallNetworks,
  formerSubnets,
  memberAddresses,
} from '../config.ts';

/** The length of the IPv4 and TCP headers together. */
const TCP_HEADERS_BYTES = 40;

/** Up to this many networks, comparing a packet with each range costs less than one lookup. */
const COMPARED_NETWORKS_MAX = 4;

/** The networks whose ranges have one prefix length, and so the same layout of slices. */
interface SizeClass {
  readonly length: number;
  readonly networks: readonly FirewallNetwork[];
  /** Any of the ranges. */
  readonly sample: Cidr;
}

function sizeClasses(local: readonly FirewallNetwork[]): readonly SizeClass[] {
  return prefixLengths(local.map(({ range }) => range)).flatMap((length) => {
    const networks = local.filter(({ range }) => cidrLength(range) === length);
    const [first] = networks;
    return first === undefined ? [] : { length, networks, sample: first.range };
  });
}

/** Three address sets: the ranges of the named networks, the shared network, and the addresses of the members. */
export function clusterAddresses(config: FirewallConfig, family: FirewallFamily): readonly NamedSet[] {
  const ranges = family.named?.local.map(({ range }) => range) ?? [];
  return [
    intervalSet('tsf-ranges', 'ipv4_addr', mergeCidrs(ranges)),
    intervalSet(
      'tsf-default-network',
      'ipv4_addr',
      mergeCidrs([family.network, ...formerSubnets(config, family)]),
    ),
    hashSet('tsf-members', 'ipv4_addr', memberAddresses(family)),
  ];
}

/** Matches a source that is in none of the sets of `clusterAddresses`. */
export const FROM_OUTSIDE =
  'ip saddr != @tsf-ranges ip saddr != @tsf-default-network ip saddr != @tsf-members';

/** Matches packets whose source and destination are in the same network. */
export function sameNetwork(local: readonly FirewallNetwork[]): readonly SetLookup[] {
  return sizeClasses(local).map((size) => ({
    set: hashSet(
      `tsf-same-${size.length}`,
      'ipv4_addr . ipv4_addr',
      size.networks.map(({ range }) => `${cidrBase(range)} . ${cidrBase(range)}`),
    ),
    rule: withinClass(size),
  }));
}

/**
 * Like `sameNetwork`, but compares the ranges directly if there are few networks. With more networks, the matches
 * need the sets of `sameNetwork`.
 */
export function quickSameNetwork(local: readonly FirewallNetwork[]): readonly string[] {
  if (local.length > COMPARED_NETWORKS_MAX) return sizeClasses(local).map(withinClass);
  return local.map(({ range }) => `ip saddr ${range} ip daddr ${range}`);
}

function withinClass({ length }: SizeClass): string {
  return `ip saddr & ${netmask(4, length)} . ip daddr & ${netmask(4, length)} @tsf-same-${length}`;
}

/**
 * Matches packets that come from a network's bridge, and whose field `address` (such as `ip saddr`) lies in `part` of
 * that network: this host's slice, or the whole range.
 */
export function onOwnBridge(
  local: readonly FirewallNetwork[],
  address: string,
  part: 'slice' | 'range',
  bridgeKey = 'iifname',
): readonly SetLookup[] {
  return prefixLengths(local.map((network) => network[part])).map((length) => {
    const name: ObjectName = `tsf-${part}s-${length}`;
    const elements = local
      .filter((network) => cidrLength(network[part]) === length)
      .map((network) => `${nftName(network.bridge)} . ${cidrBase(network[part])}`);
    return {
      set: hashSet(name, 'ifname . ipv4_addr', elements),
      rule: `${bridgeKey} . ${address} & ${netmask(4, length)} @${name}`,
    };
  });
}

/**
 * Matches packets that come from a network's bridge with a source in this host's slice. Comparing the slot
 * first spares the packets of other hosts the lookup.
 */
export function fromOwnSlice(local: readonly FirewallNetwork[]): readonly SetLookup[] {
  return prefixLengths(local.map(({ slice }) => slice)).flatMap((length) => {
    const networks = local.filter(({ slice }) => cidrLength(slice) === length);
    // The smallest range has the fewest bits for the slot. This host has the same slot in every network.
    const smallest = sizeClasses(networks).at(-1);
    const slice = smallest?.networks[0]?.slice;
    if (smallest === undefined || slice === undefined) return [];
    return onOwnBridge(networks, 'ip saddr', 'slice').map(({ set, rule }) => ({
      set,
      rule: `ip saddr & ${slotMask(smallest)} == ${slotBitsOf(smallest, slice)} ${rule}`,
    }));
  });
}

/**
 * Matches packets that arrive by a path of the peer that holds their source address. The source must be known to be in a
 * named network, or else the match means nothing.
 */
export function fromHolder({ local, holders }: FirewallNetworks): readonly SetLookup[] {
  const sizes = sizeClasses(local);
  return sizes.flatMap((size) =>
    [true, false].flatMap((hasMac) => {
      const elements = holders
        .filter(({ slot, mac }) => slot <= hostCapacity(size.sample) && (mac !== null) === hasMac)
        .map(({ slot, iface, mac }) =>
          [nftName(iface), ...(mac === null ? [] : [mac]), slotBits(size, slot)].join(' . '),
        );
      if (elements.length === 0) return [];
      const name: ObjectName = `tsf-holders${hasMac ? '' : '-of-any-mac'}-${size.length}`;
      const [type, key] = hasMac ? ['ifname . ether_addr', 'iifname . ether saddr'] : ['ifname', 'iifname'];
      // If the ranges differ in size, match the size class first, because the slot bits differ from class to class.
      const ofSize = sizes.length > 1 ? `${withinClass(size)} ` : '';
      return {
        set: hashSet(name, `${type} . ipv4_addr`, elements),
        rule: `${ofSize}${key} . ip saddr & ${slotMask(size)} @${name}`,
      };
    }),
  );
}

/** The rules that lower the TCP segment size to what fits the path to a peer, with their sets. Each set has two rules. */
export function clampLookups({ local, clamps }: FirewallNetworks): readonly SetLookup[] {
  const mtus = [...new Set(clamps.map(({ mtu }) => mtu))].sort((a, b) => a - b);
  return sizeClasses(local).flatMap((size) =>
    mtus.flatMap((mtu) => {
      const slots = clamps.filter((clamp) => clamp.mtu === mtu && clamp.slot <= hostCapacity(size.sample));
      const set = hashSet(
        `tsf-mtu-${mtu}-${size.length}`,
        'ipv4_addr',
        slots.map(({ slot }) => slotBits(size, slot)),
      );
      return ['daddr', 'saddr'].map((side) => ({
        set,
        rule: `${withinClass(size)} ip ${side} & ${slotMask(size)} == @${set.name} tcp option maxseg size set ${mtu - TCP_HEADERS_BYTES}`,
      }));
    }),
  );
}

/** A set that counts the packets sent to each peer's subnet or slices. */
export interface PeerCounter {
  readonly name: ObjectName;
  /** A range that covers all subnets or slices that this set counts. */
  readonly range: Cidr;
  /** The nft expression that gives a packet's key. */
  readonly key: string;
  /** Matches packets that are not for this host's own subnet or slices, without a lookup. */
  readonly leaving: string;
  /** The subnet of the peer that each element counts for. */
  readonly subnets: ReadonlyMap<Ip, Cidr>;
}

/** The counters for the peers with these subnets. A packet may count for a wrong peer, which is then only probed more often. */
export function slotCounters(
  { local, holders }: FirewallNetworks,
  counted: readonly Cidr[],
): readonly PeerCounter[] {
  const isCounted = new Set(counted);
  return sizeClasses(local).flatMap((size) => {
    const peers = holders.filter(
      ({ slot, subnet }) => slot <= hostCapacity(size.sample) && isCounted.has(subnet),
    );
    const slice = size.networks[0]?.slice;
    if (peers.length === 0 || slice === undefined) return [];

    const key = `ip daddr & ${slotMask(size)}`;
    return {
      name: `tsf-slots-${size.length}`,
      range: commonPrefix(size.networks.map(({ range }) => range)) ?? size.sample,
      key,
      leaving: `${key} != ${slotBitsOf(size, slice)}`,
      subnets: new Map(peers.map(({ slot, subnet }) => [slotBits(size, slot), subnet])),
    };
  });
}

/** An address that has nothing but the slot in it: `0.0.7.0` for slot 7 in a /16. */
function slotBits({ sample }: SizeClass, slot: number): Ip {
  return ipFromBigInt(4, BigInt(slot) << BigInt(32 - sliceLength(sample)));
}

function slotBitsOf(size: SizeClass, slice: Cidr): Ip {
  return ipFromBigInt(4, ipToBigInt(cidrBase(slice)) & ipToBigInt(slotMask(size)));
}

function slotMask(size: SizeClass): Ip {
  return slotBits(size, hostCapacity(size.sample));
}
