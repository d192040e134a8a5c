/**
 * What probes have shown of one path: whether it carries packets, since when, how many it loses and how long they take.
 * Pure; time comes in as a parameter.
 *
 * A probe without a reply in time is a loss. A path counts as dead after more consecutive losses than random packet
 * loss can explain. The number depends on the path's loss rate while it worked: a clean path is given up after four
 * losses, a lossy one after up to fourteen.
 */

/** How many of the latest probe results (answered or lost) the loss rate is computed from. */
const OUTCOMES_KEPT = 50;
const REPLIES_KEPT = 16;
/** The accepted probability that random packet loss makes us give up a working path, or a packet size that fits. */
const FALSE_ALARM_CHANCE = 1e-6;
/** Imaginary probes (1 lost of 15) that are added to each path's real ones, because a few replies prove little. */
const ASSUMED = { lost: 1, of: 15 } as const;
const LOSSES_IN_ROW_MIN = 4;
const LOSSES_IN_ROW_MAX = 14;
/**
 * After this long without a reply, `LOSSES_IN_ROW_MIN` losses mark even a lossy path as dead, so that traffic leaves
 * a dead path within three seconds.
 */
const SILENCE_MS = 2_400;
/**
 * How much of the time between the last reply and the first lost probe counts towards `SILENCE_MS`. It is about the
 * probe interval of a path in use. A longer gap only means that the path was not probed.
 */
const SILENCE_BEFORE_LOSS_MS = 600;

/** The bounds of the timeout for the reply to a probe. The minimum allows for busy hosts, which reply slowly. */
const TIMEOUT_MS_MIN = 250;
const TIMEOUT_MS_MAX = 1_000;
const TIMEOUT_MS_BEFORE_FIRST_REPLY = 500;
const TIMEOUT_MS_BEYOND_RTT = 100;

/**
 * The state of a path. `unknown`: no probe has had a reply yet, and too few were lost to call it dead. `up`: it
 * responds to probes. `dead`: too many probes in a row were lost.
 */
export type EvidenceState = 'unknown' | 'up' | 'dead';

/** What has replied to a probe: the peer's kernel to the ping, or its agent to the agent probe. */
export type Responder = 'kernel' | 'agent';

export class Evidence {
  readonly #outcomes: boolean[] = [];
  #state: EvidenceState = 'unknown';
  /** The send times of the probes in the current run of consecutive losses, oldest first. */
  #lossesInRow: number[] = [];
  /** The probe results while the path worked. A run of losses that made the path dead is left out: it was not random. */
  #outcomesWhileAlive: boolean[] = [];
  /** The send times of the most recently answered probes, in the order in which the replies arrived. */
  #recentAnsweredSentMs: number[] = [];
  #lastAnsweredSentMs: number | null = null;
  /** When the first answered probe was sent. Losses before it are forgotten: the other host was not up yet. */
  #firstAnsweredSentMs: number | null = null;
  #upSinceMs = 0;
  #repliesSinceUp = 0;
  #rttMs: number | null = null;
  #hasKernelReplied = false;
  #agentRepliesInRow = 0;

  get state(): EvidenceState {
    return this.#state;
  }

  get everAnswered(): boolean {
    return this.#lastAnsweredSentMs !== null;
  }

  /** True if the last ping had no reply. */
  get missesPings(): boolean {
    return this.#lossesInRow.length > 0 || this.#agentRepliesInRow > 0;
  }

  /** True if pings are dropped, and not just lost now and then, so that only the peer's agent replies. */
  get dependsOnAgent(): boolean {
    return this.#agentRepliesInRow >= (this.#hasKernelReplied ? LOSSES_IN_ROW_MIN : 1);
  }

  get repliesSinceUp(): number {
    return this.#repliesSinceUp;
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

  /** The send time of the first probe in the current run of losses; null if the last probe was answered. */
  get failingSinceMs(): number | null {
    return this.#lossesInRow[0] ?? null;
  }

  /** The send time of the last probe in the current run of losses; null if the last probe was answered. */
  get lastLossSentMs(): number | null {
    return this.#lossesInRow.at(-1) ?? null;
  }

  get lossesInRow(): number {
    return this.#lossesInRow.length;
  }

  /** How long to wait for a reply before the probe counts as lost. */
  get timeoutMs(): number {
    if (this.#rttMs === null) return TIMEOUT_MS_BEFORE_FIRST_REPLY;
    return Math.min(TIMEOUT_MS_MAX, Math.max(TIMEOUT_MS_MIN, 1.5 * this.#rttMs + TIMEOUT_MS_BEYOND_RTT));
  }

  /**
   * The send time of the earliest answered probe that was sent at or after `ms`; null if the latest replies include
   * none.
   */
  answeredSince(ms: number): number | null {
    const since = this.#recentAnsweredSentMs.filter((sentMs) => sentMs >= ms);
    return since.length === 0 ? null : Math.min(...since);
  }

  upForMs(nowMs: number): number {
    return this.#state === 'up' ? nowMs - this.#upSinceMs : 0;
  }

  answered(sentMs: number, nowMs: number, by: Responder = 'kernel'): void {
    this.#hasKernelReplied ||= by === 'kernel';
    this.#agentRepliesInRow = by === 'agent' ? this.#agentRepliesInRow + 1 : 0;
    if (this.#firstAnsweredSentMs === null) {
      this.#firstAnsweredSentMs = sentMs;
      this.#outcomes.length = 0;
    }
    this.#record(true);
    const rttMs = nowMs - sentMs;
    this.#rttMs = this.#rttMs === null ? rttMs : this.#rttMs + (rttMs - this.#rttMs) / 8;
    if (this.#state === 'up') {
      const lostBefore = this.#lossesInRow.filter((lost) => lost < sentMs).map(() => false);
      this.#outcomesWhileAlive = [...this.#outcomesWhileAlive, ...lostBefore, true].slice(-OUTCOMES_KEPT);
    } else {
      this.#upSinceMs = nowMs;
      this.#repliesSinceUp = 0;
    }
    this.#state = 'up';
    this.#repliesSinceUp++;
    this.#recentAnsweredSentMs.push(sentMs);
    if (this.#recentAnsweredSentMs.length > REPLIES_KEPT) this.#recentAnsweredSentMs.shift();
    this.#lastAnsweredSentMs = Math.max(sentMs, this.#lastAnsweredSentMs ?? sentMs);
    // A late reply does not cancel the losses of probes that were sent after the answered one.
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
    const failingSinceMs = Math.max(this.#lastAnsweredSentMs ?? first, first - SILENCE_BEFORE_LOSS_MS);
    return this.#lossesInRow.length >= LOSSES_IN_ROW_MIN && nowMs - failingSinceMs >= SILENCE_MS;
  }

  /** How many consecutive losses mark this path as dead, given its usual loss rate. */
  #lossesOfDeadPath(): number {
    const loss = (this.#lostWhileAlive + ASSUMED.lost) / (this.#outcomesWhileAlive.length + ASSUMED.of);
    return Math.min(LOSSES_IN_ROW_MAX, Math.max(LOSSES_IN_ROW_MIN, lossesBeyondChance(loss)));
  }

  #record(answered: boolean): void {
    this.#outcomes.push(answered);
    if (this.#outcomes.length > OUTCOMES_KEPT) this.#outcomes.shift();
  }
}

/** The fewest consecutive losses that are too unlikely to be random, if each probe is lost with probability `loss`. */
export function lossesBeyondChance(loss: number): number {
  return Math.ceil(Math.log(FALSE_ALARM_CHANCE) / Math.log(loss));
}
