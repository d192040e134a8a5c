/**
 * Schedules the leader's roll calls, in which the voters check ephemeral hosts. A schedule lasts for one Raft term,
 * and does no I/O.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import { ROLL_CALL_MAX } from '../rpc/rpc.ts';
import type { Member } from '../state/members/member.ts';
import type { Finding } from './absence-rules.ts';
import { type Evidence, isReached } from './evidence.ts';

/** The pauses between two checks of a host. A session with the leader that opens or ends causes a check at once. */
const CONNECTED_MS = 300_000;
const DISCONNECTED_MS = 5_000;
const GONE_MS = 30_000;
/** How long a connected host must ignore probes to count as dropping them. A dead host's session would end before that. */
const DROPPING_MS = 60_000;

interface LastCall {
  readonly hadSession: boolean;
  readonly nextAt: number;
  /** Since when the host has been connected without replying to probes; else null. */
  readonly unansweredSince: number | null;
}

export class CallSchedule {
  readonly #hasSession: (replica: ReplicaId) => boolean;
  readonly #calls = new Map<ReplicaId, LastCall>();

  constructor(hasSession: (replica: ReplicaId) => boolean) {
    this.#hasSession = hasSession;
  }

  /**
   * The hosts that the next roll call must check, the most urgent first. `hosts` must be all ephemeral hosts.
   */
  due(hosts: readonly Member[], now: number): readonly Member[] {
    if (this.#calls.size > hosts.length) this.#forgetOthers(hosts);
    const due = hosts.filter((host) => this.#dueAt(host) <= now);
    return due.sort((a, b) => this.#dueAt(a) - this.#dueAt(b)).slice(0, ROLL_CALL_MAX);
  }

  /** Notes the result of a roll call. `hadSession` is whether the leader had a session when that call began. */
  note({ replicaId }: Member, evidence: Evidence, hadSession: boolean, now: number): Finding {
    const isUnanswered = evidence.isConnected && evidence.probe !== 'replied';
    const unansweredSince = isUnanswered ? (this.#calls.get(replicaId)?.unansweredSince ?? now) : null;
    const unansweredMs = now - (unansweredSince ?? now);
    let pauseMs = hadSession ? CONNECTED_MS : DISCONNECTED_MS;
    if (!isReached(evidence)) pauseMs = GONE_MS;
    // While probes go unanswered, the pauses begin short and double, because a new host replies as soon as it has
    // its routes.
    if (isUnanswered) pauseMs = Math.min(pauseMs, unansweredMs);
    this.#calls.set(replicaId, { hadSession, nextAt: now + pauseMs, unansweredSince });
    return { evidence, dropsProbes: unansweredMs >= DROPPING_MS };
  }

  /** Makes a host due again, because the result of its check has not reached the log. */
  repeat(replicaId: ReplicaId): void {
    this.#calls.delete(replicaId);
  }

  #dueAt({ replicaId }: Member): number {
    const last = this.#calls.get(replicaId);
    return last?.hadSession === this.#hasSession(replicaId) ? last.nextAt : 0;
  }

  #forgetOthers(hosts: readonly Member[]): void {
    const present = new Set(hosts.map(({ replicaId }) => replicaId));
    for (const id of this.#calls.keys()) if (!present.has(id)) this.#calls.delete(id);
  }
}
