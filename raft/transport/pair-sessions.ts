/**
 * Chooses the session that a pair of replicas uses when it has more than one. Both sides come to the same choice:
 *
 * - A new session replaces the current one, which stays open for REPLACED_GRACE_MS, so that its requests can finish.
 *   The old session is closed sooner if it does not respond to a ping, because TCP could otherwise still deliver
 *   requests that were given up during an outage.
 * - But if both replicas connect at the same time, they keep the session that the lower id dialled.
 * - Simultaneous connections look the same as a restart of the higher id while its old session still seems alive. So
 *   the session that is kept must respond to a ping, or it is closed and the new one takes its place.
 */
import { REPLACED_GRACE_MS } from '../limits.ts';
import type { DatagramKeys } from './datagram-keys.ts';
import type { Session } from './session.ts';

/** A session together with the datagram keys derived from it. Keys must be derived only once for each session. */
export interface KeyedSession {
  readonly session: Session;
  readonly keys: DatagramKeys;
}

export class PairSessions {
  readonly #hasLowerId: boolean;
  #current: KeyedSession | null = null;
  /**
   * The session that was replaced or not chosen. It becomes current if the current session ends within
   * REPLACED_GRACE_MS.
   */
  #standby: KeyedSession | null = null;

  /** `hasLowerId`: whether this replica's id is the lower one of the pair. */
  constructor(hasLowerId: boolean) {
    this.#hasLowerId = hasLowerId;
  }

  get current(): KeyedSession | null {
    return this.#current;
  }

  /**
   * The pair's sessions. The standby session comes first, so that a dead standby is closed before it would
   * become current.
   */
  get all(): readonly Session[] {
    return [this.#standby?.session, this.#current?.session].filter((session) => session !== undefined);
  }

  /** Adds a session that has just opened, and returns the place that it got. */
  add(keyed: KeyedSession): 'current' | 'standby' {
    const current = this.#current;
    current?.session.verifyAlive();
    if (current !== null && this.#isDialledByLower(current) && !this.#isDialledByLower(keyed)) {
      this.#putOnStandby(keyed);
      return 'standby';
    }
    if (current !== null) this.#putOnStandby(current);
    this.#current = keyed;
    return 'current';
  }

  /** Removes a session that has ended. If it was the current one, the one on standby takes its place. */
  remove(session: Session): void {
    if (session === this.#current?.session) this.#current = this.#standby;
    else if (session !== this.#standby?.session) return;
    this.#standby = null;
  }

  sendHalted(reason: string | undefined): void {
    this.#current?.session.sendHalted(reason);
    this.#standby?.session.sendHalted(reason);
  }

  closeAll(): void {
    this.#standby?.session.destroy(null);
    this.#standby = null;
    this.#current?.session.destroy(null);
  }

  /** Closes the sessions whose local address is not among `addresses`. */
  closeUnlessAt(addresses: ReadonlySet<string>): void {
    for (const session of this.all)
      if (!addresses.has(session.localAddress))
        session.destroy(new Error(`this host no longer has the address ${session.localAddress}`));
  }

  #isDialledByLower({ session }: KeyedSession): boolean {
    return session.dialled === this.#hasLowerId;
  }

  #putOnStandby(keyed: KeyedSession): void {
    this.#standby?.session.destroy(null);
    this.#standby = keyed;
    setTimeout(() => {
      if (this.#standby === keyed) keyed.session.destroy(null);
    }, REPLACED_GRACE_MS).unref();
  }
}
