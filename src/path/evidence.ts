/**
 * What probes have shown of one path: whether it carries packets, since when, how many it loses and how long they take.
 * Pure; time comes in as a parameter.
 *
 * A probe without an answer in time is a loss. Losses in a row make a path dead once they are too many for chance. How
 * many that is depends on what the path lost while it worked: a clean path is given up after four, a lossy one after up to
 * fourteen.
 */

/** The number of latest outcomes that `loss` is computed from. */
const OUTCOMES_KEPT = 50;
const ANSWERS_KEPT = 16;
/** The greatest probability at which a working path, or a length that passes, is given up because of losses by chance. */
const FALSE_ALARM_CHANCE = 1e-6;
/** A loss rate that is added to the measured one of every path, because a few answered probes prove little. */
const ASSUMED = { lost: 1, of: 15 } as const;
const LOSSES_IN_ROW_MIN = 4;
const LOSSES_IN_ROW_MAX = 14;
/** After this long without an answer the shortest row of losses is enough, so that a dead path is left within three seconds. */
const SILENCE_MS = 2_400;
/**
 * The longest time before the first loss that counts as silence. It is about the interval of probes on a path in use; a
 * path that was probed less often was not silent before, only not asked.
 */
const SILENCE_BEFORE_LOSS_MS = 600;

/** Bounds of the time in which an answer has to come; busy hosts need some time to answer. */
const TIMEOUT_MS_MIN = 250;
const TIMEOUT_MS_MAX = 1_000;
const TIMEOUT_MS_BEFORE_FIRST_ANSWER = 500;
const TIMEOUT_MS_BEYOND_RTT = 100;

/** `unknown`: not answered yet, and not probed often enough to call it dead. `dead`: too many losses in a row. */
export type EvidenceState = 'unknown' | 'proven' | 'dead';

export class Evidence {
  readonly #outcomes: boolean[] = [];
  #state: EvidenceState = 'unknown';
  /** When the probes of the present row of losses were sent, oldest first. */
  #lossesInRow: number[] = [];
  /** Outcomes while the path worked. The losses that ended with its death are not among them: they were not chance. */
  #outcomesWhileAlive: boolean[] = [];
  /** When the probes of the latest answers were sent, in the order of the answers. */
  #recentAnsweredSentMs: number[] = [];
  #lastAnsweredSentMs: number | null = null;
  /** When the first answered probe was sent. Losses before it are forgotten: the other host was not up yet. */
  #firstAnsweredSentMs: number | null = null;
  #provenSinceMs = 0;
  #answersSinceProven = 0;
  #rttMs: number | null = null;

  get state(): EvidenceState {
    return this.#state;
  }

  get everAnswered(): boolean {
    return this.#lastAnsweredSentMs !== null;
  }

  get answersSinceProven(): number {
    return this.#answersSinceProven;
  }

  get rttMs(): number | null {
    return this.#rttMs;
  }

  /** The share of the latest probes that were lost, 0 to 1; null before the first outcome. */
  get loss(): number | null {
    const { length } = this.#outcomes;
    return length === 0 ? null : this.#outcomes.filter((answered) => !answered).length / length;
  }

  /** The share of lost probes while the path worked, so that a path does not count as lossy for having been dead. */
  get lossWhileAlive(): number {
    return this.#lostWhileAlive / Math.max(1, this.#outcomesWhileAlive.length);
  }

  get #lostWhileAlive(): number {
    return this.#outcomesWhileAlive.filter((answered) => !answered).length;
  }

  /** When the first probe of the present row of losses was sent; null if the last probe was answered. */
  get silentSinceMs(): number | null {
    return this.#lossesInRow[0] ?? null;
  }

  /** When the last probe of the present row of losses was sent. */
  get lastLossSentMs(): number | null {
    return this.#lossesInRow.at(-1) ?? null;
  }

  get lossesInRow(): number {
    return this.#lossesInRow.length;
  }

  /** How long to wait for an answer before the probe counts as lost. */
  get timeoutMs(): number {
    if (this.#rttMs === null) return TIMEOUT_MS_BEFORE_FIRST_ANSWER;
    return Math.min(TIMEOUT_MS_MAX, Math.max(TIMEOUT_MS_MIN, 1.5 * this.#rttMs + TIMEOUT_MS_BEYOND_RTT));
  }

  /**
   * When the earliest probe was sent that left at `ms` or later and was answered; null if there is none among the latest
   * answers.
   */
  answeredSince(ms: number): number | null {
    const since = this.#recentAnsweredSentMs.filter((sentMs) => sentMs >= ms);
    return since.length === 0 ? null : Math.min(...since);
  }

  provenForMs(nowMs: number): number {
    return this.#state === 'proven' ? nowMs - this.#provenSinceMs : 0;
  }

  answered(sentMs: number, nowMs: number): void {
    if (this.#firstAnsweredSentMs === null) {
      this.#firstAnsweredSentMs = sentMs;
      this.#outcomes.length = 0;
    }
    this.#record(true);
    const rttMs = nowMs - sentMs;
    this.#rttMs = this.#rttMs === null ? rttMs : this.#rttMs + (rttMs - this.#rttMs) / 8;
    if (this.#state === 'proven') {
      const lostBefore = this.#lossesInRow.filter((lost) => lost < sentMs).map(() => false);
      this.#outcomesWhileAlive = [...this.#outcomesWhileAlive, ...lostBefore, true].slice(-OUTCOMES_KEPT);
    } else {
      this.#provenSinceMs = nowMs;
      this.#answersSinceProven = 0;
    }
    this.#state = 'proven';
    this.#answersSinceProven++;
    this.#recentAnsweredSentMs.push(sentMs);
    if (this.#recentAnsweredSentMs.length > ANSWERS_KEPT) this.#recentAnsweredSentMs.shift();
    this.#lastAnsweredSentMs = Math.max(sentMs, this.#lastAnsweredSentMs ?? sentMs);
    // A late answer says nothing of probes that were sent after its own.
    this.#lossesInRow = this.#lossesInRow.filter((lost) => lost > sentMs);
  }

  lost(sentMs: number, nowMs: number): void {
    if (sentMs >= (this.#firstAnsweredSentMs ?? sentMs)) this.#record(false);
    if (sentMs < (this.#lastAnsweredSentMs ?? sentMs)) return;
    this.#lossesInRow.push(sentMs);
    // Keep the first loss, which says when the silence began, and the newest ones.
    if (this.#lossesInRow.length > LOSSES_IN_ROW_MAX + 1) this.#lossesInRow.splice(1, 1);
    if (this.#isDead(nowMs)) this.#state = 'dead';
  }

  #isDead(nowMs: number): boolean {
    const [first = nowMs] = this.#lossesInRow;
    if (this.#lossesInRow.length >= this.#lossesOfDeadPath()) return true;
    const silentSinceMs = Math.max(this.#lastAnsweredSentMs ?? first, first - SILENCE_BEFORE_LOSS_MS);
    return this.#lossesInRow.length >= LOSSES_IN_ROW_MIN && nowMs - silentSinceMs >= SILENCE_MS;
  }

  /** The length of a row of losses that chance does not explain on a path which loses as much as this one. */
  #lossesOfDeadPath(): number {
    const loss = (this.#lostWhileAlive + ASSUMED.lost) / (this.#outcomesWhileAlive.length + ASSUMED.of);
    return Math.min(LOSSES_IN_ROW_MAX, Math.max(LOSSES_IN_ROW_MIN, lossesBeyondChance(loss)));
  }

  #record(answered: boolean): void {
    this.#outcomes.push(answered);
    if (this.#outcomes.length > OUTCOMES_KEPT) this.#outcomes.shift();
  }
}

/** The shortest row of losses that chance does not explain, if each probe is lost with the probability `loss`. */
export function lossesBeyondChance(loss: number): number {
  return Math.ceil(Math.log(FALSE_ALARM_CHANCE) / Math.log(loss));
}
