/**
 * Learns this host's endpoint on its NAT router, as STUN does: a peer's reply reports the source endpoint of the
 * probe. Each probe goes to a random peer, because the router may show different ports to different peers, and use
 * only one of these ports for new destinations. Linux routers do so when two hosts behind them send from the same
 * port. Pure.
 */
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import { isSameEndpoint } from './addresses.ts';
import type { PeerSearch } from './peer-search.ts';

const ASK_PAUSE_MS = 2_000;

export class OwnMapping {
  /** The endpoint in the last reply; null until a peer has replied. */
  endpoint: UdpEndpoint | null = null;
  #asked: PeerSearch | null = null;
  #askedAtMs = Number.NEGATIVE_INFINITY;
  /** The endpoint that each peer has last reported for this host. Cleared when the NAT mapping changes. */
  #seenBy = new WeakMap<PeerSearch, UdpEndpoint>();

  /** The peer to probe at its current endpoint now, if any. */
  ask(peers: Iterable<PeerSearch>, random: () => number, nowMs: number): PeerSearch | null {
    if (nowMs - this.#askedAtMs < ASK_PAUSE_MS) return null;
    const outside = [...peers].filter(
      ({ health, kind, candidates }) =>
        health.state === 'up' && kind === 'public' && !candidates.direct.sharesRouter,
    );
    this.#asked = outside[Math.floor(random() * outside.length)] ?? null;
    if (this.#asked !== null) this.#askedAtMs = nowMs;
    return this.#asked;
  }

  /**
   * Records the endpoint that a peer has seen this host's probe come from. Returns whether the NAT mapping
   * has changed. Different peers may see different endpoints, so each peer is compared only with its own last
   * report.
   */
  replied(peer: PeerSearch, seen: UdpEndpoint | null): boolean {
    if (peer !== this.#asked || seen === null) return false;
    const before = this.#seenBy.get(peer);
    const hasChanged = before === undefined ? this.endpoint === null : !isSameEndpoint(seen, before);
    if (hasChanged) this.#seenBy = new WeakMap();
    this.#seenBy.set(peer, seen);
    this.endpoint = seen;
    return hasChanged;
  }
}
