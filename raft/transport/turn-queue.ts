/**
 * Limits the work for peers of low priority in each turn of the event loop. A heartbeat needs one turn, and a write to the
 * disk needs several. If one turn served a thousand learners, the voters would lose their leader meanwhile.
 *
 * A task runs at once while the turn has time left. Otherwise it waits for a later turn, in the order of arrival.
 */
import { LOW_PRIORITY_MS_PER_TURN } from '../limits.ts';

/** The most waiting tasks that one turn runs, however short they are. */
const TASKS_PER_TURN = 128;

export class TurnQueue {
  readonly #waiting: (() => void)[] = [];
  /** When the first task of this turn began; null before that. */
  #startedMs: number | null = null;
  #isEndPlanned = false;

  /** The number of tasks that wait. Callers keep it bounded. */
  get length(): number {
    return this.#waiting.length;
  }

  /** Runs a task now or later. Returns true if it has run. */
  run(task: () => void): boolean {
    const isDue = this.#waiting.length === 0 && this.#hasTime();
    if (!isDue) this.#waiting.push(task);
    this.#planEnd();
    if (isDue) task();
    return isDue;
  }

  #hasTime(): boolean {
    const nowMs = performance.now();
    this.#startedMs ??= nowMs;
    return nowMs - this.#startedMs < LOW_PRIORITY_MS_PER_TURN;
  }

  #planEnd(): void {
    if (this.#isEndPlanned) return;
    this.#isEndPlanned = true;
    setImmediate(() => this.#endTurn());
  }

  #endTurn(): void {
    this.#isEndPlanned = false;
    this.#startedMs = null;
    if (this.#waiting.length === 0) return;
    // Use one callback for each task: Node settles promises between callbacks, so a task's promise handlers count
    // toward the time limit too.
    const count = Math.min(this.#waiting.length, TASKS_PER_TURN);
    for (let planned = 0; planned < count; planned += 1) setImmediate(() => this.#runNext());
    this.#planEnd();
  }

  #runNext(): void {
    if (this.#hasTime()) this.#waiting.shift()?.();
  }
}
