/** Finds the peer behind a container's address, and gives each peer one of the fast path's packet counters. Pure. */
import { sliceLength } from '../../cluster/state/named-network.ts';
import { type Cidr, cidrBase, cidrContains, cidrOf } from '../../lib/net/cidr.ts';
import { type Ip, ipBits, ipFamily, ipv4Number } from '../../lib/net/ip.ts';
import { prefixLengths } from '../../linux/firewall/nft-text.ts';
import { type FirewallConfig, localNetworks } from '../firewall/rules/config.ts';

export class PeerCounters {
  /** The counter of each peer that has had a cached connection, by the peer's subnet. */
  readonly #counters = new Map<Cidr, number>();
  /** The counters of peers that have left. */
  readonly #released: number[] = [];
  #subnets: ReadonlySet<Cidr> = new Set();
  #lengths: readonly number[] = [];
  #ranges: readonly Cidr[] = [];
  #holders: ReadonlyMap<number, Cidr> = new Map();

  get inUse(): ReadonlyMap<Cidr, number> {
    return this.#counters;
  }

  configure(config: FirewallConfig): void {
    this.#subnets = new Set(config.peers.map(({ subnet }) => subnet));
    this.#lengths = prefixLengths([...this.#subnets]);
    this.#ranges = localNetworks(config).map(({ range }) => range);
    const holders = config.families.flatMap(({ named }) => named?.holders ?? []);
    this.#holders = new Map(holders.map(({ slot, subnet }) => [slot, subnet]));
    for (const [subnet, counter] of this.#counters) {
      if (this.#subnets.has(subnet)) continue;
      this.#counters.delete(subnet);
      this.#released.push(counter);
    }
  }

  /** The counter for packets to this address; null if it is in no peer's subnet or slice. */
  counterFor(ip: Ip): number | null {
    const peer = this.#subnetOf(ip) ?? this.#holderOf(ip);
    if (peer === undefined) return null;
    const counter = this.#counters.get(peer) ?? this.#released.pop() ?? this.#counters.size;
    this.#counters.set(peer, counter);
    return counter;
  }

  #subnetOf(ip: Ip): Cidr | undefined {
    return this.#lengths
      .filter((length) => length <= ipBits(ipFamily(ip)))
      .map((length) => cidrOf(ip, length))
      .find((subnet) => this.#subnets.has(subnet));
  }

  #holderOf(ip: Ip): Cidr | undefined {
    const range = this.#ranges.find((each) => cidrContains(each, ip));
    if (range === undefined) return undefined;
    return this.#holders.get((ipv4Number(ip) - ipv4Number(cidrBase(range))) >>> (32 - sliceLength(range)));
  }
}
