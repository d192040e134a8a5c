/**
 * Decides when the path table visits its idle peers. A large cluster has far more probes due than its budget allows, so a
 * sweep over all peers makes a shortlist, which is enough for the next few sweeps. Pure.
 */

/** The interval of the sweeps. With a longer one, the rate limiter's token bucket would overflow and waste probes. */
const SWEEP_MS = 500;
/** With up to this many peers, every sweep visits all peers. With twice as many, every second sweep does, and so on. */
const PEERS_PER_SWEEP = 512;
const SWEEPS_PER_SHORTLIST_MAX = 10;
/** The most probes on the shortlist, which is more than the budget allows until the next full sweep. */
const SHORTLIST_PROBES_MAX = 128;

export class Sweeps<Peer> {
  #nextAtMs = Number.NEGATIVE_INFINITY;
  #shortlist = new Set<Peer>();
  #shortSweepsLeft = 0;

  get nextAtMs(): number {
    return this.#nextAtMs;
  }

  forget(peer: Peer): void {
    this.#shortlist.delete(peer);
  }

  /**
   * Calls `findDue` for the `watched` peers, and for further peers if a sweep is due. `findDue` must return the most
   * pressing probe first.
   */
  visit<Due extends { readonly peer: Peer }>(
    all: ReadonlyMap<unknown, Peer>,
    watched: ReadonlySet<Peer>,
    nowMs: number,
    findDue: (peers: Iterable<Peer>) => readonly Due[],
  ): readonly Due[] {
    if (nowMs < this.#nextAtMs) return findDue(watched);
    this.#nextAtMs = (Math.floor(nowMs / SWEEP_MS) + 1) * SWEEP_MS;
    if (this.#shortSweepsLeft > 0) {
      this.#shortSweepsLeft -= 1;
      return findDue(new Set([...watched, ...this.#shortlist]));
    }
    const due = findDue(all.values());
    const ofIdlePeers = due.filter(({ peer }) => !watched.has(peer));
    this.#shortlist = new Set(ofIdlePeers.slice(0, SHORTLIST_PROBES_MAX).map(({ peer }) => peer));
    this.#shortSweepsLeft = Math.min(Math.ceil(all.size / PEERS_PER_SWEEP), SWEEPS_PER_SHORTLIST_MAX) - 1;
    return due;
  }
}
