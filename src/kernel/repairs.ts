/**
 * Counts repairs, and notices when the same entry has to be repaired again and again because another program keeps
 * changing it. Remembers only the repairs of the last minute. Pure; time comes in as a parameter.
 */
const WINDOW_MS = 60_000;
/**
 * Repairs of one entry within a minute from which on it counts as contested. A flush and a restart of a network manager
 * cause two.
 */
const CONTESTED = 5;

export interface Repair {
  readonly kind: string;
  /** The repaired entry in words, such as `the route to 10.5.2.0/24 via 10.99.1.12`. */
  readonly entry: string;
}

export class Repairs {
  readonly #recent = new Map<string, readonly number[]>();
  readonly #totals = new Map<string, number>();

  get total(): number {
    return [...this.#totals.values()].reduce((sum, count) => sum + count, 0);
  }

  /** The number of repairs by kind of operation. */
  get totals(): ReadonlyMap<string, number> {
    return this.#totals;
  }

  record(repaired: readonly Repair[], nowMs: number): void {
    for (const { kind } of repaired) this.#totals.set(kind, (this.#totals.get(kind) ?? 0) + 1);
    const entries = repaired.map(({ entry }) => entry);
    const within = (at: number): boolean => nowMs - at < WINDOW_MS;
    for (const [entry, times] of this.#recent) if (!times.some(within)) this.#recent.delete(entry);
    for (const entry of entries) {
      const times = (this.#recent.get(entry) ?? []).filter(within);
      this.#recent.set(entry, [...times.slice(-CONTESTED), nowMs]);
    }
  }

  /** The entries that another program keeps changing. */
  contested(nowMs: number): readonly string[] {
    return [...this.#recent]
      .filter(([, times]) => times.filter((at) => nowMs - at < WINDOW_MS).length >= CONTESTED)
      .map(([entry]) => entry);
  }
}
