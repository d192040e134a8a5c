/**
 * Tracks whether datagrams to one peer arrive. Only acknowledgements count: datagrams from the peer prove nothing about
 * the other direction, and some networks block one direction only. Before the path is used, and again after an idle
 * time, it is tested with a probe: a datagram that asks for an acknowledgement. Pure; times are monotonic milliseconds.
 *
 *   unproven --acknowledged--> ok --unacknowledged while the peer speaks--> blocked --acknowledged--> ok
 */
import {
  BLOCKED_PROBE_MS_MAX,
  BLOCKED_PROBE_MS_MIN,
  DATAGRAM_BLOCKED_MS,
  DATAGRAM_PROBE_MS,
  DATAGRAM_PROOF_MS,
  DATAGRAM_SUSPECT_MS,
  DATAGRAM_TURN_MS,
} from '../limits.ts';

/** Whether datagrams reach a peer. `unproven`: none was acknowledged yet, but it is too early to call the path blocked. */
export type DatagramState = 'unproven' | 'ok' | 'blocked';

export class DatagramPath {
  readonly #random: () => number;
  #state: DatagramState = 'unproven';
  #provenMs = 0;
  /**
   * The counter and send time of the oldest sent datagram that still awaits an acknowledgement; null if there is none.
   */
  #unanswered: { readonly counter: number; readonly sinceMs: number } | null = null;
  #probedMs = 0;
  #probeAtMs = 0;
  #blockedProbeMs = BLOCKED_PROBE_MS_MIN;

  /** `random` returns a number in [0, 1). It adds jitter, so that the probes to many peers are not sent at once. */
  constructor(random: () => number) {
    this.#random = random;
  }

  get state(): DatagramState {
    return this.#state;
  }

  /** True if the path is blocked, or a datagram awaits an acknowledgement. */
  get isSuspect(): boolean {
    return this.#state === 'blocked' || this.#unanswered !== null;
  }

  /** Starts over with new keys. The peer may not have them yet, so the first probe is sent at `probeAtMs`. */
  renew(probeAtMs: number): void {
    if (this.#state === 'ok') this.#state = 'unproven';
    this.#unanswered = null;
    this.#probeAtMs = probeAtMs;
    this.#blockedProbeMs = BLOCKED_PROBE_MS_MIN;
  }

  /** True if a datagram sent now will probably arrive. Otherwise use the stream. */
  carries(nowMs: number): boolean {
    if (this.#state !== 'ok') return false;
    return this.#unanswered === null
      ? nowMs - this.#provenMs < DATAGRAM_PROOF_MS
      : nowMs - this.#unanswered.sinceMs < DATAGRAM_SUSPECT_MS;
  }

  /**
   * True if the acknowledgement may still come with the peer's next datagram: its last datagram arrived recently, at
   * `heardMs`, and before our unacknowledged datagram was sent.
   */
  isPeersTurn(nowMs: number, heardMs: number): boolean {
    if (this.#state !== 'ok' || this.#unanswered === null) return false;
    return heardMs <= this.#unanswered.sinceMs && nowMs - heardMs < DATAGRAM_TURN_MS;
  }

  /** Returns true if the next datagram must request an acknowledgement, and counts this as a probe. */
  takeProbe(nowMs: number): boolean {
    if (this.carries(nowMs) || nowMs < this.#probeAtMs) return false;
    this.#probedMs = nowMs;
    this.#probeAtMs = nowMs + this.#probeIntervalMs();
    return true;
  }

  /**
   * Records a sent datagram that needs an acknowledgement. Not called for a datagram that is only an acknowledgement
   * itself, or the two peers would acknowledge each other for ever.
   */
  sent(counter: number, nowMs: number): void {
    this.#unanswered ??= { counter, sinceMs: nowMs };
  }

  /** Records that the peer has accepted the datagram with counter `count` - 1. Returns true if this unblocks the path. */
  acknowledged(count: number, nowMs: number): boolean {
    if (this.#unanswered === null || count <= this.#unanswered.counter) return false;
    this.#unanswered = null;
    this.#provenMs = nowMs;
    this.#blockedProbeMs = BLOCKED_PROBE_MS_MIN;
    const wasBlocked = this.#state === 'blocked';
    this.#state = 'ok';
    return wasBlocked;
  }

  /**
   * Records that a datagram arrived from the peer. Our direction may be open again as well, so the next probe
   * is sent soon.
   */
  heard(): void {
    this.#probeAtMs = Math.min(this.#probeAtMs, this.#probedMs + DATAGRAM_PROBE_MS);
  }

  /**
   * Returns true if the path has just become blocked. `heardMs` is when the peer was last heard from, by datagram or stream.
   * A peer that has sent nothing at all may be down, so its path does not count as blocked.
   */
  tick(nowMs: number, heardMs: number): boolean {
    if (this.#state === 'blocked' || this.#unanswered === null) return false;
    const { sinceMs } = this.#unanswered;
    if (nowMs - sinceMs < DATAGRAM_BLOCKED_MS || heardMs <= sinceMs) return false;
    this.#state = 'blocked';
    return true;
  }

  #probeIntervalMs(): number {
    if (this.#state !== 'blocked') return DATAGRAM_PROBE_MS;
    const intervalMs = this.#blockedProbeMs;
    this.#blockedProbeMs = Math.min(2 * intervalMs, BLOCKED_PROBE_MS_MAX);
    return intervalMs * (0.5 + this.#random() / 2);
  }
}
