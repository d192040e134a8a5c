/**
 * Limits a repeated task to a share of one core. A task whose cost grows with the cluster or the host then runs less often
 * where it is costly, and is never delayed where it is cheap.
 */

export interface CpuLimit {
  /** The share of a core that the task may use over time; up to twice that if it is woken during its own runs. */
  readonly share: number;
  /** The CPU time that the task may use at once, so that a single costly run does not delay the next one. */
  readonly burstMs: number;
}

/**
 * The longest wait before a run. It is limited because a run that waits for a lock or a disk is charged with all
 * that the process does meanwhile.
 */
const WAIT_MS_MAX = 2_000;

export class CpuBudget {
  readonly #limit: CpuLimit;
  /** The `performance.now` time at which the CPU time that was used so far is paid for. */
  #paidAtMs = Number.NEGATIVE_INFINITY;

  constructor(limit: CpuLimit) {
    this.#limit = limit;
  }

  /** How long the next run should wait. */
  get waitMs(): number {
    return Math.min(WAIT_MS_MAX, Math.max(0, this.#paidAtMs - performance.now()));
  }

  /** Runs the task, and charges it with the CPU time that this process uses meanwhile. */
  async charge(run: () => Promise<void>): Promise<void> {
    const { share, burstMs } = this.#limit;
    const nowMs = performance.now();
    // If a run starts before `#paidAtMs`, the unpaid CPU time is forgiven, so that many such runs do not add up to a
    // long wait.
    const fromMs = Math.min(nowMs, Math.max(this.#paidAtMs, nowMs - burstMs / share));
    const before = process.cpuUsage();
    try {
      await run();
    } finally {
      const { user, system } = process.cpuUsage(before);
      this.#paidAtMs = fromMs + (user + system) / 1_000 / share;
    }
  }
}
