/** Counts the reconciler's repairs, and finds the entries that another program keeps changing. */
import type { Op } from '../../linux/kernel.ts';
import { describeOp } from './problems.ts';

/**
 * After this many repairs of one entry within a minute, we report that another program keeps changing it. Harmless
 * causes stay below the limit: a flush and a restart of a network manager cause two repairs.
 */
const CONTESTED_REPAIRS = 5;
const CONTESTED_WINDOW_MS = 60_000;

export class RepairCounter {
  readonly #byKind = new Map<string, number>();
  /** The times of the repairs within the last minute, by the description of the entry. */
  readonly #recent = new Map<string, readonly number[]>();

  /** The number of repairs since the start, by kind of operation. */
  get byKind(): ReadonlyMap<string, number> {
    return this.#byKind;
  }

  /** The descriptions of the entries that another program keeps changing. */
  get contested(): readonly string[] {
    return [...this.#recent]
      .filter(([, times]) => times.filter(isRecent).length >= CONTESTED_REPAIRS)
      .map(([entry]) => entry);
  }

  count(repairs: readonly Op[]): void {
    for (const [entry, times] of this.#recent) if (!times.some(isRecent)) this.#recent.delete(entry);
    for (const op of repairs) {
      this.#byKind.set(op.kind, (this.#byKind.get(op.kind) ?? 0) + 1);
      const entry = describeOp(op);
      const times = this.#recent.get(entry) ?? [];
      this.#recent.set(entry, [...times, performance.now()].slice(-CONTESTED_REPAIRS));
    }
  }
}

function isRecent(atMs: number): boolean {
  return performance.now() - atMs < CONTESTED_WINDOW_MS;
}
