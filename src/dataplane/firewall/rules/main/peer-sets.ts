/**
 * The main table's sets of peer subnets, and the rules that use them. Each set holds the base addresses of the
 * subnets with one prefix length, because changing a set of ranges would require recreating it. Pure.
 */

import { groupBy } from '../../../../lib/collections/group-by.ts';
import { cachedPer } from '../../../../lib/collections/immutable.ts';
import { cidrBase, cidrFamily, cidrLength, netmask } from '../../../../lib/net/cidr.ts';
import type { Family } from '../../../../lib/net/ip.ts';
import { nftName } from '../../../../linux/firewall/interface-names.ts';
import type { NamedSet, ObjectName } from '../../../../linux/firewall/nft/nft-description.ts';
import {
  expiringSet,
  FAMILY_WORDS,
  hashSet,
  prefixLengths,
  type SetLookup,
  sortedCidrs,
} from '../../../../linux/firewall/nft/nft-text.ts';
import type { Clamp, PeerSource } from '../config.ts';

/** The length of the IP and TCP headers together. */
const TCP_HEADERS_BYTES = { 4: 40, 6: 60 } as const;

/** How long the source MAC of a watched peer stays on record. It exceeds the interval of the probes on an unused path. */
export const SEEN_MAC_SECONDS = 10;
/** The size of the record. While it is full, packets from further MACs pass without a record. */
const SEEN_MACS_MAX = 16_384;

/** The name of the set in which packets of watched peers record their source MAC and their subnet's base address. */
export function seenMacsSet(length: number): ObjectName {
  return `tsf-seen-macs-${length}`;
}

/**
 * The sets of the interfaces and MACs that packets of each peer's subnet may come from, and the rules that accept them.
 * Watched peers come last, so that their record costs other peers' packets nothing.
 */
export const sourceLookups = cachedPer((all: readonly PeerSource[], f: Family): readonly SetLookup[] =>
  prefixLengths(all.map(({ subnet }) => subnet)).flatMap((length) => {
    const { checked, any, watched } = Object.groupBy(
      all.filter(({ subnet }) => cidrLength(subnet) === length),
      ({ mac, isWatched }) => (mac !== null ? 'checked' : isWatched ? 'watched' : 'any'),
    );
    const base = `${FAMILY_WORDS[f].ip} saddr & ${netmask(f, length)}`;
    return [
      ...(checked ? [sourceLookup(`tsf-sources-${length}`, checked, f, base)] : []),
      ...(any ? [sourceLookup(`tsf-sources-of-any-mac-${length}`, any, f, base)] : []),
      ...(watched ? watchLookups(watched, f, length, base) : []),
    ];
  }),
);

/** `base` is the expression for the base address of a packet's source subnet. Either all sources have a MAC, or none. */
function sourceLookup(name: ObjectName, sources: readonly PeerSource[], f: Family, base: string): SetLookup {
  const hasMac = sources.some(({ mac }) => mac !== null);
  const [type, key] = hasMac ? ['ifname . ether_addr', 'iifname . ether saddr'] : ['ifname', 'iifname'];
  const elements = sources.map(({ iface, mac, subnet }) =>
    [nftName(iface), ...(mac === null ? [] : [mac]), cidrBase(subnet)].join(' . '),
  );
  return {
    set: hashSet(name, `${type} . ${FAMILY_WORDS[f].type}`, [...new Set(elements)]),
    rule: `${key} . ${base} @${name} accept`,
  };
}

/** Records the source MAC, and then accepts any. A failed update ends its rule, so the verdict has a rule of its own. */
function watchLookups(
  sources: readonly PeerSource[],
  f: Family,
  length: number,
  base: string,
): readonly SetLookup[] {
  const accept = sourceLookup(`tsf-watched-of-any-mac-${length}`, sources, f, base);
  const name = seenMacsSet(length);
  const type = `ether_addr . ${FAMILY_WORDS[f].type}`;
  const record = {
    set: expiringSet(name, type, SEEN_MACS_MAX, `timeout ${SEEN_MAC_SECONDS}s`),
    rule: `iifname . ${base} @${accept.set.name} update @${name} { ether saddr . ${base} }`,
  };
  return [record, accept];
}

interface Clamping {
  readonly sets: readonly NamedSet[];
  readonly rules: readonly string[];
}

/** The sets and rules that lower the TCP segment size of a SYN to what fits the path. The kernel never raises the size. */
export const clamping = cachedPer((all: readonly Clamp[], f: Family): Clamping => {
  const { ip, type } = FAMILY_WORDS[f];
  const ofFamily = all.filter(({ subnet }) => cidrFamily(subnet) === f);
  const byMtu = [...groupBy(ofFamily, ({ mtu }) => mtu)].sort(([a], [b]) => a - b);
  const sets: NamedSet[] = [];
  const rules: string[] = [];
  for (const [mtu, clamps] of byMtu) {
    const subnets = sortedCidrs(clamps.map(({ subnet }) => subnet));
    const lower = `tcp option maxseg size set ${mtu - TCP_HEADERS_BYTES[f]}`;
    for (const length of prefixLengths(subnets)) {
      const name: ObjectName = `tsf-mtu-${mtu}-${length}`;
      sets.push(hashSet(name, type, subnets.filter((subnet) => cidrLength(subnet) === length).map(cidrBase)));
      for (const side of ['daddr', 'saddr'])
        rules.push(`${ip} ${side} & ${netmask(f, length)} == @${name} ${lower}`);
    }
  }
  return { sets, rules };
});
