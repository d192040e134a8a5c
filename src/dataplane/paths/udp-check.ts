/**
 * Finds out whether a path passes more than pings, as it does not behind a security group that admits only ICMP. Pure.
 *
 * In a round, an agent probe goes along with a ping. If such a probe is lost, the next rounds also send a control probe
 * on the fallback. A reply to the ping and to the control alone shows that the peer's agent runs, and that the path has
 * dropped the UDP packet. Enough such rounds in a row rule the path out, until a UDP reply arrives on it.
 */
import { type Evidence, lossesBeyondChance } from './evidence.ts';
import type { PathSetup } from './path-setup.ts';

/** The fewest consecutive rounds that decide anything. A lossy path needs more to be ruled out. */
const ROUNDS_MIN = 8;

/**
 * The fate of an agent probe. It is `void` if it says nothing about the path, as when either host's kernel refuses to
 * send the probe or its reply.
 */
export type UdpOutcome = 'answered' | 'lost' | 'void';

export interface UdpRound {
  readonly sentMs: number;
  /** The outcome on the checked path; null while it is awaited. */
  probe: UdpOutcome | null;
  /** The outcome on the fallback; null while it is awaited, and `none` if no fallback is up. */
  control: UdpOutcome | 'none' | null;
}

export class UdpCheck {
  /** When the last round began. */
  roundMs: number = Number.NEGATIVE_INFINITY;
  #isRuledOut: boolean;
  #clearedMs = Number.NEGATIVE_INFINITY;
  /** The rounds that lost their probe since the last reply, although the control was answered. */
  #dropped = 0;
  /** The consecutive rounds that lost their probe without an answered control. */
  #undecided = 0;
  /** The consecutive rounds in which no path had a UDP reply, and when the last of them began. */
  #silent = { rounds: 0, lastMs: 0 };

  constructor(isRuledOut = false) {
    this.#isRuledOut = isRuledOut;
  }

  /** Whether the path is known to pass only pings. */
  get isRuledOut(): boolean {
    return this.#isRuledOut;
  }

  /** Whether the path's probes are being lost, so that a round needs a control. */
  get isLosing(): boolean {
    return this.#isRuledOut || this.#dropped + this.#undecided > 0;
  }

  /** Whether the next few rounds may rule the path out, and should therefore follow quickly. */
  get isSuspect(): boolean {
    return this.isLosing && !this.#isRuledOut && this.#undecided < ROUNDS_MIN;
  }

  /**
   * When the last round began, if many in a row had a reply to the ping only; otherwise null. Either no path passes UDP,
   * or one of the agents cannot take part.
   */
  get silentAtMs(): number | null {
    return this.#silent.rounds >= ROUNDS_MIN ? this.#silent.lastMs : null;
  }

  /** Records a UDP reply on the path. */
  answered(sentMs: number): void {
    this.#isRuledOut = false;
    this.clear(sentMs);
  }

  /** Evaluates a round once it has both outcomes. `pings` is the evidence of the same path. */
  evaluate({ sentMs, probe, control }: UdpRound, pings: Evidence): void {
    if (probe !== 'lost' || control === null || sentMs < this.#clearedMs) return;
    if (pings.answeredSince(sentMs) !== sentMs) return;

    const isSilent = control === 'lost' || control === 'none';
    this.#silent = { rounds: isSilent ? this.#silent.rounds + 1 : 0, lastMs: sentMs };
    this.#undecided = control === 'answered' ? 0 : this.#undecided + 1;
    if (control !== 'answered') return;
    this.#dropped += 1;
    this.#isRuledOut ||= this.#dropped >= Math.max(ROUNDS_MIN, lossesBeyondChance(pings.lossWhileAlive));
  }

  /** Forgets the losses up to this probe, but not a verdict. */
  clear(sentMs: number): void {
    this.#clearedMs = Math.max(sentMs, this.#clearedMs);
    this.#dropped = 0;
    this.#undecided = 0;
    this.#silent = { rounds: 0, lastMs: sentMs };
  }
}

/** A peer's paths that are up, the most preferred first. Rounds check the first, and send their control on the second. */
export function upPaths<Path extends { readonly setup: PathSetup; readonly evidence: Evidence }>(
  paths: readonly Path[],
): readonly Path[] {
  return paths.filter(({ setup, evidence }) => setup.possible && evidence.state === 'up');
}
