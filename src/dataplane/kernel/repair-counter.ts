/** Counts the reconciler's repairs, and finds the entries that another program keeps changing. */
import { RecentRepairs } from '../../lib/collections/recent-repairs.ts';
import type { Op } from '../../linux/kernel.ts';
import { describeOp } from './problems.ts';

export class RepairCounter {
  readonly #byKind = new Map<string, number>();
  readonly #recent = new RecentRepairs();

  /** The number of repairs since the start, by kind of operation. */
  get byKind(): ReadonlyMap<string, number> {
    return this.#byKind;
  }

  /** The descriptions of the entries that another program keeps changing. */
  get contested(): readonly string[] {
    return this.#recent.contested;
  }

  count(repairs: readonly Op[]): void {
    for (const { kind } of repairs) this.#byKind.set(kind, (this.#byKind.get(kind) ?? 0) + 1);
    this.#recent.note(repairs.map((op) => describeOp(op)));
  }
}
