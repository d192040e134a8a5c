/**
 * The index and cluster time of each command that this host has applied, kept long after the log is compacted. A state
 * records the index and time of its last command, and two histories practically never give one index the same
 * millisecond. So this list tells whether another host's state is an ancestor of this host's. It is not replicated. Pure.
 */

/** How many commands the list reaches back, at least. */
export const STAMPS_KEPT = 20_000;
/**
 * The most commands in the list. It is above STAMPS_KEPT so that old ones are dropped in batches, and
 * applying a command takes constant time.
 */
export const STAMPS_MAX = 22_000;

export interface Stamp {
  readonly index: number;
  readonly time: number;
}

export const ANCESTRIES = ['ancestor', 'foreign', 'unknown'] as const;
export type Ancestry = (typeof ANCESTRIES)[number];

export class AppliedCommands {
  /** Consecutive commands of one history, the oldest first. */
  #stamps: Stamp[];

  constructor(stored: readonly Stamp[] = []) {
    this.#stamps = [...stored];
  }

  get stamps(): readonly Stamp[] {
    return this.#stamps;
  }

  /**
   * Drops the commands after `stamp`, which belongs to a restored snapshot or to the first command. If the list lacks
   * that stamp, the list may belong to another history, so it restarts with only `stamp`.
   */
  resumeAt(stamp: Stamp): void {
    const place = this.#stamps.findLastIndex((own) => isSame(own, stamp));
    this.#stamps.length = place + 1;
    if (place < 0) this.add(stamp);
  }

  add({ index, time }: Stamp): void {
    this.#stamps.push({ index, time });
    if (this.#stamps.length > STAMPS_MAX) this.#stamps = this.#stamps.slice(-STAMPS_KEPT);
  }

  /**
   * Whether the state whose last command is `other` is an ancestor of this host's state. `appliedIndex` may
   * lie beyond the last stamp, because not every log entry is a command.
   */
  ancestryOf(other: Stamp, appliedIndex: number): Ancestry {
    if (other.index > appliedIndex) return 'unknown';
    const own = this.#stamps.findLast(({ index }) => index <= other.index);
    if (own === undefined) return 'unknown';
    return isSame(own, other) ? 'ancestor' : 'foreign';
  }
}

function isSame(a: Stamp, b: Stamp): boolean {
  return a.index === b.index && a.time === b.time;
}
