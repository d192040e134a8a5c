/**
 * Notices when datagrams wait unread in the socket. Node reads only DATAGRAMS_PER_TURN of them in each turn of the event loop,
 * so the answers of hundreds of peers can wait for seconds at a busy leader. If the leader took them for lost, it would probe
 * all of those peers, and the answers to the probes would keep the backlog from ever ending.
 */
import { BACKLOG_MS_MAX, DATAGRAMS_PER_TURN } from '../limits.ts';

export class ReadBacklog {
  #readThisTurn = 0;
  #authenticThisTurn = 0;
  #wasLastTurnFull = false;
  #endOfTurn: NodeJS.Immediate | null = null;
  /** When the socket was last seen to be empty. */
  #emptyMs = Number.NEGATIVE_INFINITY;

  /** Counts a datagram that was read. */
  count(isAuthentic: boolean): void {
    this.#readThisTurn += 1;
    if (isAuthentic) this.#authenticThisTurn += 1;
    this.#endOfTurn ??= setImmediate(() => this.#endTurn());
  }

  /** The time up to which all arrived datagrams have been read. Acknowledgements time out against this time. */
  readUpToMs(nowMs: number): number {
    const hasBacklog = this.#wasLastTurnFull || this.#isTurnFull;
    return hasBacklog ? Math.max(this.#emptyMs, nowMs - BACKLOG_MS_MAX) : nowMs;
  }

  /**
   * True if this turn has read as many datagrams as Node allows, and most were authentic. A flood of foreign datagrams
   * is no backlog: it may displace the peers' datagrams, and then messages must fall back to the TLS stream.
   */
  get #isTurnFull(): boolean {
    return this.#readThisTurn >= DATAGRAMS_PER_TURN && 2 * this.#authenticThisTurn > this.#readThisTurn;
  }

  #endTurn(): void {
    this.#wasLastTurnFull = this.#isTurnFull;
    this.#readThisTurn = 0;
    this.#authenticThisTurn = 0;
    if (!this.#wasLastTurnFull) this.#emptyMs = performance.now();
    this.#endOfTurn = this.#wasLastTurnFull ? setImmediate(() => this.#endTurn()) : null;
  }
}
