/**
 * The leader's evidence about which hosts accept connections. A learner is promoted only after the voters have just
 * connected to it. The voters are checked as well, because networks change.
 *
 * Checks run in the background, so that a host behind a silent firewall delays none of the leader's other duties. One
 * instance serves one term: like PeerHealth, a leader trusts only what it has seen itself.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import { CONNECT_TARGETS_MAX } from '../rpc/rpc.ts';
import {
  type Attempt,
  acceptingNobody,
  type Blocked,
  blockedCandidates,
  failedProbers,
} from './connectivity.ts';

/** How long a successful check permits a promotion. */
const CLEARED_MS = 5_000;
/**
 * The bounds of the pause before a failed check is repeated. Within them, the pause is as long as the check
 * has been failing.
 */
const PAUSE_MS_MIN = 2_000;
const PAUSE_MS_MAX = 600_000;
/**
 * The longest pause for a host that votes or is meant to. It is short because `status` reports such a host, so
 * somebody may be fixing it.
 */
const REPORTED_PAUSE_MS_MAX = 30_000;
/** How long all connection attempts to the leader must have been failing before it transfers leadership. */
const TRANSFER_AFTER_MS = 5_000;
/**
 * How long all connection attempts to a voter must have been failing before the voter is replaced. This is longer than
 * a firewall reload takes.
 */
const REPLACE_AFTER_MS = 30_000;

export interface VoterChecksOptions {
  readonly attempt: (
    probers: readonly ReplicaId[],
    targets: readonly ReplicaId[],
  ) => Promise<readonly Attempt[]>;
  /** Called when a check has ended. */
  readonly onResult: () => void;
  /** Called when a host is first found to accept no connection from `from`. */
  readonly onBlocked: (host: ReplicaId, from: readonly ReplicaId[]) => void;
  readonly onError: (error: unknown) => void;
}

/** A learner that the voter policy would promote. */
export interface Candidate {
  readonly id: ReplicaId;
  readonly isRequested: boolean;
}

interface Failure {
  readonly from: readonly ReplicaId[];
  readonly firstAtMs: number;
  readonly lastAtMs: number;
}

export class VoterChecks {
  readonly #options: VoterChecksOptions;
  readonly #running = new Set<'promotion' | 'candidates' | 'voters'>();
  readonly #learners = new Map<ReplicaId, Failure | 'passed'>();
  readonly #voters = new Map<ReplicaId, Failure>();
  /** The planned set of voters for which the last check of a promotion succeeded, and when. */
  #cleared: { readonly voters: string; readonly atMs: number } | null = null;
  /** The connected voters at the last check of the voters. */
  #checked: { readonly voters: string; readonly atMs: number } | null = null;

  constructor(options: VoterChecksOptions) {
    this.#options = options;
  }

  /** The learners that must not be promoted. */
  get blockedLearners(): Blocked {
    return new Map([...this.#learners].flatMap(([id, last]) => (last === 'passed' ? [] : [[id, last.from]])));
  }

  /** The voters that no other voter could connect to, in two checks or more. */
  get blockedVoters(): Blocked {
    return this.#votersFailingFor(TRANSFER_AFTER_MS);
  }

  /** The voters that a learner should replace. */
  get replaceableVoters(): readonly ReplicaId[] {
    return [...this.#votersFailingFor(REPLACE_AFTER_MS).keys()];
  }

  /** True if `added` may be promoted beside the voters that stay. If that is not known, starts a check. */
  permits(staying: readonly ReplicaId[], added: readonly ReplicaId[]): boolean {
    const all = [...staying, ...added];
    const voters = all.join();
    if (added.length === 0) return true;
    if (this.#cleared?.voters === voters && performance.now() - this.#cleared.atMs < CLEARED_MS) return true;
    this.#start('promotion', all, added, (attempts) => {
      const blocked = blockedCandidates(attempts, staying, added);
      for (const [id, from] of blocked) this.#recordLearner(id, from);
      this.#cleared = blocked.size === 0 ? { voters, atMs: performance.now() } : null;
    });
    return false;
  }

  /**
   * Checks the candidates that are new or due, so that `status` can say why they wait, and a repaired firewall is
   * noticed.
   */
  reviewCandidates(voters: readonly ReplicaId[], candidates: readonly Candidate[]): void {
    const due = candidates
      .filter(({ id, isRequested }) => {
        const last = this.#learners.get(id);
        if (last === undefined) return true;
        return last !== 'passed' && isDue(last, isRequested ? REPORTED_PAUSE_MS_MAX : PAUSE_MS_MAX);
      })
      .slice(0, CONNECT_TARGETS_MAX)
      .map(({ id }) => id);
    if (due.length === 0) return;
    const blocked = this.blockedLearners;
    // Besides the voters, probe from each candidate that failed to connect to the target before, as long as the two
    // could be promoted together.
    const isPartner = (id: ReplicaId): boolean => !blocked.has(id) && candidates.some((one) => one.id === id);
    const probersOf = (id: ReplicaId) => [...voters, ...(blocked.get(id) ?? []).filter(isPartner)];
    this.#start('candidates', [...new Set(due.flatMap(probersOf))], due, (attempts) => {
      for (const id of due) this.#recordLearner(id, failedProbers(attempts, probersOf(id), id));
    });
  }

  /** Has the connected voters check each other if they have changed, or a pause is over. */
  reviewVoters(connected: readonly ReplicaId[]): void {
    const voters = connected.join();
    // Forget the failures of disconnected voters. They are down, not blocked, and PeerHealth decides when to replace
    // them.
    for (const id of this.#voters.keys()) if (!connected.includes(id)) this.#voters.delete(id);
    const isCurrent =
      this.#checked?.voters === voters && performance.now() - this.#checked.atMs < PAUSE_MS_MAX;
    if (isCurrent && !this.#voters.values().some((last) => isDue(last, REPORTED_PAUSE_MS_MAX))) return;
    this.#start('voters', connected, connected, (attempts) => {
      const blocked = acceptingNobody(attempts);
      const before = this.blockedVoters;
      for (const id of this.#voters.keys()) if (!blocked.has(id)) this.#voters.delete(id);
      for (const [id, from] of blocked) this.#voters.set(id, failedAgain(this.#voters.get(id), from));
      for (const [id, from] of this.blockedVoters) if (!before.has(id)) this.#options.onBlocked(id, from);
      this.#checked = { voters, atMs: performance.now() };
    });
  }

  /** Drops the results for the learners that match, so that they are checked again when needed. */
  forgetLearners(matches: (id: ReplicaId) => boolean): void {
    for (const id of this.#learners.keys()) if (matches(id)) this.#learners.delete(id);
  }

  #votersFailingFor(ms: number): Blocked {
    const failing = [...this.#voters].filter(([, { firstAtMs, lastAtMs }]) => lastAtMs - firstAtMs >= ms);
    return new Map(failing.map(([id, { from }]) => [id, from]));
  }

  #recordLearner(id: ReplicaId, from: readonly ReplicaId[]): void {
    const last = this.#learners.get(id);
    const failure = last === 'passed' ? undefined : last;
    this.#learners.set(id, from.length === 0 ? 'passed' : failedAgain(failure, from));
    if (from.length > 0 && failure === undefined) this.#options.onBlocked(id, from);
  }

  /** Starts a check, unless one of its kind is running. */
  #start(
    kind: 'promotion' | 'candidates' | 'voters',
    probers: readonly ReplicaId[],
    targets: readonly ReplicaId[],
    record: (attempts: readonly Attempt[]) => void,
  ): void {
    if (this.#running.has(kind)) return;
    this.#running.add(kind);
    const { attempt, onResult, onError } = this.#options;
    void attempt(probers, targets)
      .finally(() => this.#running.delete(kind))
      .then(record)
      .then(onResult, onError);
  }
}

function failedAgain(before: Failure | undefined, from: readonly ReplicaId[]): Failure {
  const nowMs = performance.now();
  return { from, firstAtMs: before?.firstAtMs ?? nowMs, lastAtMs: nowMs };
}

function isDue({ firstAtMs, lastAtMs }: Failure, pauseMsMax: number): boolean {
  return performance.now() - lastAtMs >= Math.min(Math.max(lastAtMs - firstAtMs, PAUSE_MS_MIN), pauseMsMax);
}
