/**
 * The main table's sets of peer subnets, and the rules that use them. Each set holds the base addresses of the
 * subnets with one prefix length, because changing a set of ranges would require replacing its table. Pure.
 */

import { groupBy } from '../../../../lib/collections/group-by.ts';
import { cachedPer } from '../../../../lib/collections/immutable.ts';
import { cidrBase, cidrFamily, cidrLength, netmask } from '../../../../lib/net/cidr.ts';
import type { Family } from '../../../../lib/net/ip.ts';
import { nftName } from '../../../../linux/firewall/interface-names.ts';
import type { NamedSet, ObjectName } from '../../../../linux/firewall/nft/nft-description.ts';
import {
  FAMILY_WORDS,
  hashSet,
  prefixLengths,
  type SetLookup,
  sortedCidrs,
} from '../../../../linux/firewall/nft/nft-text.ts';
import type { Clamp, PeerSource } from '../config.ts';

/** The length of the IP and TCP headers together. */
const TCP_HEADERS_BYTES = { 4: 40, 6: 60 } as const;

/** The sets of the interfaces and MACs that packets of each peer's subnet may come from, and the rules that accept them. */
export const sourceLookups = cachedPer((all: readonly PeerSource[], f: Family): readonly SetLookup[] =>
  prefixLengths(all.map(({ subnet }) => subnet)).flatMap((length) =>
    [true, false].flatMap((hasMac) => {
      const sources = all.filter(
        ({ mac, subnet }) => (mac !== null) === hasMac && cidrLength(subnet) === length,
      );
      return sources.length === 0 ? [] : sourceLookup(sources, f, length, hasMac);
    }),
  ),
);

function sourceLookup(sources: readonly PeerSource[], f: Family, length: number, hasMac: boolean): SetLookup {
  const name: ObjectName = `tsf-sources${hasMac ? '' : '-of-any-mac'}-${length}`;
  const [type, key] = hasMac ? ['ifname . ether_addr', 'iifname . ether saddr'] : ['ifname', 'iifname'];
  const elements = sources.map(({ iface, mac, subnet }) =>
    [nftName(iface), ...(mac === null ? [] : [mac]), cidrBase(subnet)].join(' . '),
  );
  return {
    set: hashSet(name, `${type} . ${FAMILY_WORDS[f].type}`, [...new Set(elements)]),
    rule: `${key} . ${FAMILY_WORDS[f].ip} saddr & ${netmask(f, length)} @${name} accept`,
  };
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
