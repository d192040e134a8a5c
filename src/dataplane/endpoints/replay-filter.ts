/**
 * Rejects a peer's probes that have arrived before. Probe ids grow, but probes take different paths and can
 * overtake each other. Replies need no filter, because each is awaited only once. Pure.
 */

/** How many ids are remembered. Anything below the lowest of them is rejected. */
const IDS_KEPT = 32;
/**
 * After this long without an accepted probe, any id is accepted: the peer may have restarted with an earlier clock. A
 * replay can then cause a reply and a round of probes, but it moves no traffic.
 */
const FORGET_MS = 60_000;

export class ReplayFilter {
  /** The latest accepted ids, in ascending order. */
  #ids: readonly number[] = [];
  #acceptedAtMs = Number.NEGATIVE_INFINITY;

  accept(id: number, nowMs: number): boolean {
    const ids = nowMs - this.#acceptedAtMs > FORGET_MS ? [] : this.#ids;
    if (ids.includes(id) || (ids.length === IDS_KEPT && id < (ids[0] ?? 0))) return false;
    this.#ids = [...ids, id].sort((a, b) => a - b).slice(-IDS_KEPT);
    this.#acceptedAtMs = nowMs;
    return true;
  }
}
