/** Which peers can relay for this host now, and in which order to try them. Pure. */
import type { Lease } from '../../cluster/state/leases/lease.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import { offersRelay, type RelayAddresses, relayBase } from '../tunnels/relay-address.ts';
import type { PeerSearch, Relays } from './peer-search.ts';

export class RelayPool implements Relays {
  #cluster: { readonly own: Lease; readonly addresses: RelayAddresses } | null = null;
  /** The usable relays by base address, the most promising first. */
  #usable: ReadonlyMap<Ip, Lease> = new Map();

  get isEnabled(): boolean {
    return this.#cluster !== null;
  }

  /** Sets this host's lease and the relays' addresses, which are null in a cluster that uses no relays. */
  setCluster(own: Lease, addresses: RelayAddresses | null): void {
    this.#cluster = addresses && { own, addresses };
  }

  /**
   * Finds and orders the usable relays. Hosts that are not behind NAT come first, because they probably reach
   * every host; then the nearest.
   */
  update(peers: Iterable<PeerSearch>): void {
    const usable = [...peers]
      .filter(({ lease, health, kind }) => offersRelay(lease) && health.state === 'up' && kind !== 'relay')
      .sort((a, b) => natRank(a.lease) - natRank(b.lease) || (a.rttMs ?? 0) - (b.rttMs ?? 0));
    this.#usable = new Map(usable.map(({ lease }) => [relayBase(lease), lease]));
  }

  /** The lease of the relay at an endpoint; null if the endpoint is not a relay's. */
  relayOf(endpoint: UdpEndpoint): Lease | null {
    return this.#cluster?.addresses.relayOf(endpoint) ?? null;
  }

  isRelay(endpoint: UdpEndpoint): boolean {
    return this.relayOf(endpoint) !== null;
  }

  isUsable({ ip }: UdpEndpoint): boolean {
    return this.#usable.has(ip);
  }

  usable(target: Lease): readonly UdpEndpoint[] {
    if (this.#cluster === null) return [];
    const port = this.#cluster.addresses.port(target);
    return [...this.#usable].flatMap(([ip, { nodeId }]) => (nodeId === target.nodeId ? [] : [{ ip, port }]));
  }

  outranksUs(endpoint: UdpEndpoint): boolean {
    const [relay, own] = [this.relayOf(endpoint), this.#cluster?.own];
    if (relay === null || own === undefined) return false;
    if (!offersRelay(own)) return true;
    return natRank(relay) === natRank(own) ? relay.nodeId < own.nodeId : natRank(relay) < natRank(own);
  }
}

function natRank({ attributes }: Lease): number {
  return attributes.behindNat === true ? 1 : 0;
}
