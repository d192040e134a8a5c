/**
 * Chooses a new address (`bip`) for docker0 when it moves out of the host's subnet. docker0's former 172.17.0.0/16 is
 * not safe: Docker has given that range to the next network created, and does not start if two networks overlap. Pure.
 */
import type { RuntimeTerms } from '../../api/problems/runtime-terms.ts';
import { type Cidr, cidrBase, cidrOf, cidrsOverlap, toCidr } from '../../lib/net/cidr.ts';
import { ipAdd } from '../../lib/net/ip.ts';

/** The ranges to choose a /24 from, all outside Docker's default pools. The last is for hosts that route all private ranges. */
export const BIP_RANGES: readonly Cidr[] = ['172.16.0.0/16', '10.255.0.0/16', '198.18.0.0/16'].map(toCidr);

/** A value for `bip` that overlaps none of the ranges; null if there is none. */
export function freeBip(used: readonly Cidr[]): string | null {
  for (const range of BIP_RANGES) {
    const obstacles = used.filter((other) => cidrsOverlap(other, range));
    for (let index = 0; index < 256; index++) {
      const address = ipAdd(cidrBase(range), index * 256 + 1);
      const subnet = cidrOf(address, 24);
      if (!obstacles.some((other) => cidrsOverlap(other, subnet))) return `${address}/24`;
    }
  }
  return null;
}

/** The steps that move docker0 to a free range, as part of a sentence. */
export function moveDocker0Steps(used: readonly Cidr[], { configFile, restart }: RuntimeTerms): string {
  const bip = freeBip(used);
  const setting = bip === null ? '"bip" to a range that this host does not use' : `"bip": "${bip}"`;
  return `set ${setting} in ${configFile}, stop all containers, and run "systemctl daemon-reload && ${restart}"`;
}
