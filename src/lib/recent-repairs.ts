/** Finds what another program keeps changing, by how often the agent had to repair it. */

/**
 * After this many repairs of one thing within a minute, it counts as contested. Harmless causes stay below the limit: a
 * flush and a restart of a network manager cause two repairs.
 */
const CONTESTED_REPAIRS = 5;
const CONTESTED_WINDOW_MS = 60_000;

export class RecentRepairs {
  /** The times of the latest repairs, by the description of what was repaired. */
  readonly #times = new Map<string, readonly number[]>();

  /** The descriptions of what another program keeps changing. Each leaves the list within a minute of its last repair. */
  get contested(): readonly string[] {
    return [...this.#times]
      .filter(([, times]) => times.filter(isRecent).length >= CONTESTED_REPAIRS)
      .map(([description]) => description);
  }

  /** Notes one repair of each. */
  note(descriptions: readonly string[]): void {
    for (const [description, times] of this.#times)
      if (!times.some(isRecent)) this.#times.delete(description);
    for (const description of descriptions) {
      const times = this.#times.get(description) ?? [];
      this.#times.set(description, [...times, performance.now()].slice(-CONTESTED_REPAIRS));
    }
  }
}

function isRecent(atMs: number): boolean {
  return performance.now() - atMs < CONTESTED_WINDOW_MS;
}
