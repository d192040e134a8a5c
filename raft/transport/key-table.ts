/**
 * The datagram keys of all peers: for each peer the key set that we send with, and every set that we still accept. Keys
 * outlive the TLS connection that they came from. They expire after KEY_LIFETIME_MS, or REPLACED_GRACE_MS after they
 * were replaced.
 */
import { randomInt } from 'node:crypto';
import type { ReplicaId } from '../core/types.ts';
import { KEY_LIFETIME_MS, REKEY_MS, REPLACED_GRACE_MS } from '../limits.ts';
import type { DatagramKeys, KeyId } from './datagram-keys.ts';

interface Held {
  readonly peer: ReplicaId;
  readonly keys: DatagramKeys;
  expiresMs: number;
}

interface Current extends Held {
  readonly renewAtMs: number;
}

/** Most sets of keys for one peer, in case it reconnects in a loop. */
const HELD_SETS_MAX = 4;

export class KeyTable {
  readonly #held = new Map<KeyId, Held>();
  readonly #current = new Map<ReplicaId, Current>();
  readonly #rekeyMs: number;

  constructor(rekeyMs: number = REKEY_MS) {
    this.#rekeyMs = rekeyMs;
  }

  /** Sends with `keys` from now on. The previous keys are accepted for REPLACED_GRACE_MS. */
  install(peer: ReplicaId, keys: DatagramKeys, nowMs: number): void {
    const replaced = this.#current.get(peer);
    if (replaced !== undefined) replaced.expiresMs = Math.min(replaced.expiresMs, nowMs + REPLACED_GRACE_MS);
    // Spread the renewals of peers that connected at the same time.
    const renewAtMs = nowMs + this.#rekeyMs - randomInt(Math.ceil(this.#rekeyMs / 10));
    const current = { peer, keys, expiresMs: nowMs + KEY_LIFETIME_MS, renewAtMs };
    this.#hold(current);
    this.#current.set(peer, current);
  }

  /**
   * Accepts datagrams with `keys` for REPLACED_GRACE_MS, but never sends with them. For the keys of a duplicate session
   * that was not chosen as the current session.
   */
  accept(peer: ReplicaId, keys: DatagramKeys, nowMs: number): void {
    this.#hold({ peer, keys, expiresMs: nowMs + REPLACED_GRACE_MS });
  }

  /** The keys to send with. */
  outbound(peer: ReplicaId, nowMs: number): DatagramKeys | null {
    const current = this.#current.get(peer);
    return current === undefined || nowMs >= current.expiresMs ? null : current.keys;
  }

  find(id: KeyId, nowMs: number): { readonly peer: ReplicaId; readonly keys: DatagramKeys } | null {
    const held = this.#held.get(id);
    return held === undefined || nowMs >= held.expiresMs ? null : held;
  }

  /** True if a new handshake is due. */
  isRenewalDue(peer: ReplicaId, nowMs: number): boolean {
    const current = this.#current.get(peer);
    return current !== undefined && (nowMs >= current.renewAtMs || current.keys.isWorn);
  }

  /** Drops all keys of a replica that is no longer a peer. */
  forget(peer: ReplicaId): void {
    this.#current.delete(peer);
    for (const [id, held] of this.#held) if (held.peer === peer) this.#held.delete(id);
  }

  sweep(nowMs: number): void {
    for (const [id, held] of this.#held) if (nowMs >= held.expiresMs) this.#held.delete(id);
    for (const [peer, current] of this.#current) if (nowMs >= current.expiresMs) this.#current.delete(peer);
  }

  #hold(entry: Held): void {
    const others = [...this.#held.values()].filter(({ peer }) => peer === entry.peer);
    const [oldest] = others.filter(({ keys }) => keys !== this.#current.get(entry.peer)?.keys);
    if (others.length >= HELD_SETS_MAX && oldest !== undefined) this.#held.delete(oldest.keys.id);
    this.#held.set(entry.keys.id, entry);
  }
}
