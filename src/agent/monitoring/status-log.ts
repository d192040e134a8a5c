/**
 * Writes the changes of `status` to the log: problems that begin and end, and the leader. Each event has a
 * rate limit of its own. A line that exceeds it is written later, if it is still true then.
 */
import { TokenBuckets } from '../../../raft/token-bucket.ts';
import { logProblem } from '../../api/problems/problem-log.ts';
import type { Problem } from '../../api/status.ts';
import type { AgentRaftState } from '../../diagnose/status/agent-state.ts';
import type { ProcessLog } from '../../lib/logging/log.ts';

/** How long a problem must last, so that an election or a restart logs no error. */
export const CONFIRM_MS = 3_000;
const RATE = { burst: 10, intervalMs: 60_000, keysMax: 512 } as const;

type Leadership = Pick<AgentRaftState, 'leader' | 'term'>;

interface Episode {
  readonly problem: Problem;
  readonly sinceMs: number;
  isLogged: boolean;
}

export class StatusLog {
  readonly #log: ProcessLog;
  readonly #limits = new TokenBuckets(RATE);
  #episodes: ReadonlyMap<string, Episode> = new Map();
  /** The codes whose end is still to be logged, each with the time at which it was first seen. */
  readonly #openSinceMs = new Map<string, number>();
  #leaderId: string | null = null;
  #updatedAtMs = Number.NEGATIVE_INFINITY;

  constructor(log: ProcessLog) {
    this.#log = log;
  }

  /** Whether a problem was too new for the last update to log it. */
  get hasUnconfirmed(): boolean {
    return this.#episodes
      .values()
      .some(({ sinceMs, isLogged }) => !isLogged && this.#updatedAtMs - sinceMs < CONFIRM_MS);
  }

  /** Logs what has changed, given all present problems. `raft` is null without a running replica. */
  update(problems: readonly Problem[], raft: Leadership | null): void {
    const nowMs = performance.now();
    this.#episodes = new Map(problems.map((problem) => [keyOf(problem), this.#episodeOf(problem, nowMs)]));

    if (raft !== null) this.#logLeader(raft, nowMs);
    this.#logEnded(problems, raft?.leader != null, nowMs);
    this.#logBegun(nowMs);
    this.#updatedAtMs = performance.now();
  }

  #episodeOf(problem: Problem, nowMs: number): Episode {
    const { sinceMs = nowMs, isLogged = false } = this.#episodes.get(keyOf(problem)) ?? {};
    const warnedAtMs = this.#log.warnedAtMs.get(problem.code) ?? Number.NEGATIVE_INFINITY;
    const isLoggedByPart = warnedAtMs > this.#updatedAtMs;
    return { problem, sinceMs, isLogged: isLogged || isLoggedByPart };
  }

  #logLeader({ leader, term }: Leadership, nowMs: number): void {
    if (leader === null || leader.id === this.#leaderId) return;
    if (!this.#limits.tryTake('leader-changed', nowMs)) return;
    this.#leaderId = leader.id;
    this.#log.info('leader-changed', `The leader is ${leader.name}.`, { leader: leader.name, term });
  }

  #logEnded(problems: readonly Problem[], hasLeader: boolean, nowMs: number): void {
    const present = new Set(problems.map(({ code }) => code));
    // Without a leader, do not log these two problems as ended: they are only hidden by a worse one, such as a lost
    // quorum or a stopped replica.
    if (!hasLeader) present.add('voter-missing').add('no-quorum');

    for (const [code, sinceMs] of this.#openSinceMs) {
      if (present.has(code)) continue;
      this.#openSinceMs.delete(code);
      const seconds = Math.round((nowMs - sinceMs) / 1_000);
      if (code === 'no-quorum')
        this.#log.info('quorum-regained', 'This host reaches a quorum again.', { seconds });
      else this.#log.info('problem-resolved', `The problem ${code} has ended.`, { problem: code, seconds });
    }
  }

  #logBegun(nowMs: number): void {
    for (const episode of this.#episodes.values()) {
      const { problem, sinceMs } = episode;
      if (!episode.isLogged) {
        if (nowMs - sinceMs < CONFIRM_MS || !this.#limits.tryTake(problem.code, nowMs)) continue;
        logProblem(this.#log, problem);
        episode.isLogged = true;
      }
      if (!this.#openSinceMs.has(problem.code)) this.#openSinceMs.set(problem.code, sinceMs);
    }
  }
}

/**
 * The key that identifies a problem over time. It leaves out what changes while a fault lasts: counts, the diagnosis of
 * a peer, and which voters are missing.
 */
function keyOf({ code, severity, peers, text }: Problem): string {
  if (code === 'no-quorum') return code;
  return `${code} ${severity} ${peers?.join() ?? text.replaceAll(/(?<=^| )\d+(?= )/g, '')}`;
}
