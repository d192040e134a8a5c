/** Reads the source MACs that the main table has recorded for watched peers. */

import { type Cidr, cidrBase, cidrFamily, cidrLength } from '../../../lib/net/cidr.ts';
import { type Family, type Ip, ipFromBytes } from '../../../lib/net/ip.ts';
import { MAC_BYTES, type Mac, macFromBytes } from '../../../lib/net/mac.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import { NFT_TABLE } from '../rules/main/ingress-filter.ts';
import { seenMacsSet } from '../rules/main/peer-sets.ts';
import type { SetReader } from './read-drops.ts';

/** Where the address starts in a key. The kernel pads each field to four bytes. */
const ADDRESS_AT = 8;

/** The MACs that packets of each subnet have recently come from. Reads each set once. Throws a NetlinkError. */
export function readSeenMacs(system: SetReader, subnets: readonly Cidr[]): ReadonlyMap<Cidr, readonly Mac[]> {
  const read = (f: Family, length: number): ReadonlyMap<Ip, readonly Mac[]> => {
    const name = { family: FAMILY_WORDS[f].ip, table: NFT_TABLE, set: seenMacsSet(length) };
    const byBase = new Map<Ip, Mac[]>();
    for (const { key } of system.readExpiringElements(name) ?? [])
      byBase.getOrInsert(ipFromBytes(key, ADDRESS_AT), []).push(macFromBytes(key, 0, MAC_BYTES));
    return byBase;
  };

  const sets = new Map<string, ReadonlyMap<Ip, readonly Mac[]>>();
  const seenFrom = (subnet: Cidr): readonly Mac[] => {
    const f = cidrFamily(subnet);
    const length = cidrLength(subnet);
    return sets.getOrInsertComputed(`${f}/${length}`, () => read(f, length)).get(cidrBase(subnet)) ?? [];
  };
  return new Map(subnets.map((subnet) => [subnet, seenFrom(subnet)]));
}
