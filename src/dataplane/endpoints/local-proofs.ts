/**
 * Records which peers have proved that they hold their WireGuard key at their local (private) address. Unencrypted
 * traffic may go only to a proved address: private networks often use the same range, so an unproved address may belong
 * to a foreign machine. Pure.
 */
import type { Ip } from '../../lib/net/ip.ts';
import type { PeerSearch } from './peer-search.ts';

/**
 * How long a proof is kept although the tunnel is up at another endpoint, because the tunnel may not have moved to the
 * local address yet.
 */
const KEPT_MS = 90_000;

export class LocalProofs {
  readonly #proofs = new Map<string, { readonly ip: Ip; readonly atMs: number }>();

  /** The peer's local address if it is proved. */
  of({ publicKey, candidates }: PeerSearch): Ip | null {
    const ip = this.#proofs.get(publicKey)?.ip;
    return ip !== undefined && ip === candidates.direct.local?.ip ? ip : null;
  }

  add({ publicKey }: PeerSearch, ip: Ip, nowMs: number): void {
    this.#proofs.set(publicKey, { ip, atMs: nowMs });
  }

  /** Forgets the proofs of peers that are gone, have another address, or are now reached another way. */
  expire(peers: ReadonlyMap<string, PeerSearch>, nowMs: number): void {
    for (const [publicKey, { atMs }] of this.#proofs) {
      const peer = peers.get(publicKey);
      const isElsewhere = peer?.health.state === 'up' && peer.kind !== 'local' && nowMs - atMs > KEPT_MS;
      if (peer === undefined || this.of(peer) === null || isElsewhere) this.#proofs.delete(publicKey);
    }
  }
}
