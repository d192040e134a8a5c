/** Counters of one replica since its start, for monitoring. They only grow and influence nothing. */

/**
 * Upper bounds of the histogram buckets in seconds. They range from one fast disk write to intercontinental round trips
 * and stalls.
 */
const BOUNDS: readonly number[] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5];

/** A histogram of durations. */
export class DurationHistogram {
  readonly bounds: readonly number[] = BOUNDS;
  /** One count for each bound, and a last one for everything longer. */
  readonly counts: number[] = new Array<number>(BOUNDS.length + 1).fill(0);
  sumSeconds = 0;

  observeMs(ms: number): void {
    const seconds = ms / 1000;
    const place = BOUNDS.findIndex((bound) => seconds <= bound);
    const index = place === -1 ? BOUNDS.length : place;
    this.counts[index] = (this.counts[index] ?? 0) + 1;
    this.sumSeconds += seconds;
  }
}

export class NodeCounters {
  /** Commands proposed at this replica, whatever their outcome. */
  proposals = 0;
  /** How often a new leader became known. */
  leaderChanges = 0;
  /** Time from a proposal at this replica to its result. */
  readonly commits: DurationHistogram = new DurationHistogram();
  /** Time of a write to the disk, with its sync. */
  readonly writes: DurationHistogram = new DurationHistogram();
  snapshotsMade = 0;
  snapshotsInstalled = 0;
}
