/**
 * Learns this host's endpoint on its NAT router, as STUN does: a peer's reply says from where it saw the probe. The same
 * peer is asked for as long as it replies, because some routers show each peer another port. Pure.
 */
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import { isSameEndpoint } from './addresses.ts';
import type { PeerSearch } from './peer-search.ts';

const ASK_PAUSE_MS = 2_000;

export class OwnMapping {
  /** Null until a peer has replied. */
  endpoint: UdpEndpoint | null = null;
  #asked: PeerSearch | null = null;
  #askedAtMs = Number.NEGATIVE_INFINITY;
  #hasReplied = false;

  /** The peer to probe at its current endpoint now, if any. */
  ask(peers: Iterable<PeerSearch>, random: () => number, nowMs: number): PeerSearch | null {
    if (nowMs - this.#askedAtMs < ASK_PAUSE_MS) return null;
    const outside = [...peers].filter(
      ({ health, kind, candidates }) =>
        health.state === 'up' && kind === 'public' && !candidates.direct.sharesRouter,
    );
    const kept = outside.find((peer) => peer === this.#asked && this.#hasReplied);
    this.#asked = kept ?? outside[Math.floor(random() * outside.length)] ?? null;
    this.#hasReplied = false;
    if (this.#asked !== null) this.#askedAtMs = nowMs;
    return this.#asked;
  }

  /** Takes note of a reply from a public endpoint. Returns whether the mapping has changed. */
  replied(peer: PeerSearch, seen: UdpEndpoint | null): boolean {
    if (peer !== this.#asked) return false;
    const hasChanged = !isSameEndpoint(seen, this.endpoint);
    this.#hasReplied = true;
    this.endpoint = seen;
    return hasChanged;
  }
}
