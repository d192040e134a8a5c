/** Detects the resources that another program keeps changing, from how often the agent had to repair them. */

/**
 * The rate of repairs from which a thing counts as contested by another program. Harmless causes stay below it: a flush
 * and a restart of a network manager cause two repairs.
 */
const CONTESTED: Rate = { repairs: 5, withinMs: 60_000 };
/**
 * The rate of repairs from which a thing counts as changed constantly. No administrator reloads anything this
 * often.
 */
const CONSTANT: Rate = { repairs: 20, withinMs: 30_000 };

interface Rate {
  readonly repairs: number;
  readonly withinMs: number;
}

export class RecentRepairs {
  /** The times of the latest repairs, by the description of what was repaired. */
  readonly #times = new Map<string, readonly number[]>();

  /** The descriptions of what another program keeps changing. Each leaves the list within a minute of its last repair. */
  get contested(): readonly string[] {
    return [...this.#times]
      .filter(([, times]) => reaches(times, CONTESTED))
      .map(([description]) => description);
  }

  /** Whether anything is changed again almost as soon as it has been repaired. */
  get isConstant(): boolean {
    return this.#times.values().some((times) => reaches(times, CONSTANT));
  }

  /** Records one repair of each described thing. */
  note(descriptions: readonly string[]): void {
    for (const [description, times] of this.#times)
      if (!reaches(times, { ...CONTESTED, repairs: 1 })) this.#times.delete(description);
    for (const description of descriptions) {
      const times = this.#times.get(description) ?? [];
      this.#times.set(description, [...times, performance.now()].slice(-CONSTANT.repairs));
    }
  }
}

function reaches(times: readonly number[], { repairs, withinMs }: Rate): boolean {
  return times.filter((atMs) => performance.now() - atMs < withinMs).length >= repairs;
}
