/**
 * On the leader, records which ephemeral hosts are gone, and removes them as absence-rules.ts allows. Each removal
 * directly follows a roll call, in which all voters try to reach the host.
 *
 * Hosts age by `leaderTime`, which each leader continues from the last value in the log. So time without a leader does
 * not count, and a change of the leader can only delay a removal.
 */
import type { RaftStatus, ReplicaId, Term } from '../../../raft/index.ts';
import { untilTick } from '../../../raft/tick.ts';
import type { Problem } from '../../api/status.ts';
import { untilAborted } from '../../lib/async/deadline.ts';
import { serial } from '../../lib/async/serial.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { ROLL_CALL_MAX, type RpcAnswer } from '../rpc/rpc.ts';
import type { Proposal } from '../state/command.ts';
import type { ClusterTime } from '../state/leases/lease.ts';
import { isGone, type Member } from '../state/members/member.ts';
import { memberByReplica } from '../state/state.ts';
import {
  changedRecords,
  confirms,
  ephemeralMembers,
  type Finding,
  GONE_MS_MIN,
  goneMs,
  isRemovable,
  type Moment,
  type RemovalReason,
} from './absence-rules.ts';
import { blockedRemovals, type VotingReplica } from './blocking-voters.ts';
import { CallSchedule } from './call-schedule.ts';
import { type Claim, makesRoom, shortageOf } from './cluster-capacity.ts';
import { evidenceOf, type Roll } from './evidence.ts';
import type { RollCall } from './roll-call.ts';
import { sparesSlots, withSlot } from './slot-choice.ts';
import type { SlotRecords } from './slot-records.ts';

const INTERVAL_MS = 1_000;
/** The bounds of the pause between two entries that only advance `leaderTime`. Each is a write on every host. */
const CHECKPOINT_MS_MIN = 10_000;
const CHECKPOINT_MS_MAX = 600_000;

export interface WatchingReplica extends VotingReplica {
  readonly raft: Pick<RaftStatus, 'role' | 'term' | 'configuration'>;
  readonly clusterTime: ClusterTime;
  readonly rollCall: Pick<RollCall, 'call'>;
  readonly slotRecords: Pick<SlotRecords, 'bySlot'>;
  readonly leadership: { propose(proposal: Proposal): Promise<RpcAnswer> };
  onChange(listener: () => void): void;
}

/** What a leader keeps in memory for one term. */
interface TermRecord {
  readonly term: Term;
  readonly beganAtMs: number;
  readonly schedule: CallSchedule;
  /** The difference between `leaderTime` and `performance.now`. */
  offsetMs: number;
}

interface LeaderMoment extends Moment {
  readonly term: TermRecord;
}

export class EphemeralHosts {
  readonly #replica: WatchingReplica;
  readonly #log: Log;
  readonly #updates = serial();
  readonly #claims = serial();
  #term: TermRecord | null = null;

  constructor(replica: WatchingReplica, log: Log) {
    this.#replica = replica;
    this.#log = log;
  }

  /** The problem that names the unreachable voters which block the removal of gone hosts; usually null. */
  get obstacle(): Problem | null {
    return blockedRemovals(this.#replica);
  }

  /** Calls `check` every second while this replica leads a cluster with ephemeral hosts, until the worker is closed. */
  watch(): Worker {
    const wakeIfLeading = (): void => {
      if (this.#replica.raft.role === 'leader') worker.wake(untilTick(INTERVAL_MS));
    };
    const worker = new Worker({
      run: async (signal) => {
        const { state } = this.#replica;
        if (state === null || ephemeralMembers(state).length === 0) return;
        await untilAborted(this.check(), signal);
        wakeIfLeading();
      },
      onError: reportTo(this.#log, 'leader-duty-refused', 'Cannot check the ephemeral hosts.'),
    });
    this.#replica.onChange(wakeIfLeading);
    wakeIfLeading();
    return worker;
  }

  /** Checks the hosts that are due, and removes those of them that have been gone for a day. */
  async check(): Promise<void> {
    const moment = this.#now();
    if (moment === null) return;
    const due = moment.term.schedule.due(ephemeralMembers(moment.state), moment.leaderTime);
    if (due.length > 0) {
      const roll = await this.#call(moment, due);
      for (const host of due) await this.#remove(roll, host, 'age');
    }
    await this.#saveTime();
  }

  /** Removes a host whose successor is joining. Resolves with false if the rules do not allow that yet. */
  async replace(host: Member, reason: 'address' | 'name'): Promise<boolean> {
    const moment = this.#now();
    if (moment === null || !isRemovable(moment, host, reason)) return false;
    return await this.#remove(await this.#call(moment, [host]), host, reason);
  }

  /**
   * Puts a new host's `join` or `acquire` command into the log through `appendClaim`. If the cluster has no room for that
   * host, first removes the hosts that have been gone longest. Also chooses the host's slot, which selects its part of
   * each named network (slot-choice.ts).
   */
  async withRoom<T>(claim: Claim, appendClaim: (claim: Claim) => Promise<T>): Promise<T> {
    const append = (): Promise<T> => appendClaim(this.#withSlot(claim));
    // Claims run one at a time, so that none takes the room or the slot that is meant for another. Only their roll
    // calls run concurrently.
    if (this.#removableForRoom().length === 0) {
      const { state } = this.#replica;
      const needsSlot = claim.kind === 'acquire' && state !== null && sparesSlots(state);
      return await (needsSlot ? this.#claims(append) : append());
    }
    const first = await this.#claims(async () =>
      this.#lacksRoom(claim) ? { candidates: this.#candidatesFor(claim) } : { answer: await append() },
    );
    if (first.candidates === undefined) return first.answer;
    const moment = this.#now();
    const { candidates } = first;
    const roll = moment && (await this.#call(moment, candidates));
    return await this.#claims(async () => {
      for (const host of candidates) {
        const { state } = this.#replica;
        if (state === null || !this.#isConfirmed(roll, host, 'room') || !makesRoom(state, host, claim))
          continue;
        await this.#remove(roll, host, 'room');
        if (!this.#lacksRoom(claim)) break;
      }
      return await append();
    });
  }

  #withSlot(claim: Claim): Claim {
    const { state, slotRecords } = this.#replica;
    return state !== null && claim.kind === 'acquire' ? withSlot(state, claim, slotRecords.bySlot) : claim;
  }

  /** The longest gone hosts whose removal would help the claim, as many as fit into a roll call. */
  #candidatesFor(claim: Claim): readonly Member[] {
    const { state } = this.#replica;
    const candidates: Member[] = [];
    for (const host of this.#removableForRoom()) {
      if (state === null || candidates.length === ROLL_CALL_MAX) break;
      if (makesRoom(state, host, claim)) candidates.push(host);
    }
    return candidates;
  }

  #lacksRoom(claim: Claim): boolean {
    const { state } = this.#replica;
    return state !== null && shortageOf(state, claim) !== 'nothing';
  }

  /** The hosts that may be removed to make room for a new host, the longest gone first. */
  #removableForRoom(): readonly Member[] {
    const moment = this.#now();
    if (moment === null) return [];
    const hosts = ephemeralMembers(moment.state).filter((host) => isRemovable(moment, host, 'room'));
    return hosts.sort((a, b) => goneMs(moment, b) - goneMs(moment, a));
  }

  /** Has the voters check these hosts, and records what has changed. Resolves with null if the term ends meanwhile. */
  async #call({ term }: LeaderMoment, hosts: readonly Member[]): Promise<Roll | null> {
    const connected = hosts.filter(({ replicaId }) => this.#replica.reachesAgent(replicaId));
    const roll = await this.#replica.rollCall.call(hosts);
    return await this.#updates(async () => {
      const moment = this.#now();
      if (moment?.term !== term) return null;
      const { leaderTime } = moment;
      const findings = new Map<ReplicaId, Finding>();
      for (const host of hosts) {
        const finding = term.schedule.note(
          host,
          evidenceOf(roll, host),
          connected.includes(host),
          leaderTime,
        );
        findings.set(host.replicaId, finding);
      }
      const changed = changedRecords(moment, ({ replicaId }) => findings.get(replicaId));
      if (
        changed.length > 0 &&
        !(await this.#apply({ kind: 'ephemeral-update', leaderTime, hosts: changed }))
      )
        for (const { replicaId } of changed) term.schedule.repeat(replicaId);
      return roll;
    });
  }

  /** Whether the roll call confirms the removal of a host, according to that host's newest record. */
  #isConfirmed(roll: Roll | null, { replicaId }: Member, reason: RemovalReason): boolean {
    const moment = this.#now();
    const host = memberByReplica(this.#replica.state, replicaId);
    if (roll === null || moment === null || host === undefined) return false;
    return !this.#replica.reachesAgent(replicaId) && confirms(roll, moment, host, reason);
  }

  async #remove(roll: Roll | null, host: Member, reason: RemovalReason): Promise<boolean> {
    if (!this.#isConfirmed(roll, host, reason)) return false;
    const { nodeId, replicaId, name } = host;
    const isRemoved = await this.#apply({ kind: 'ephemeral-expire', nodeId, replicaId });
    if (isRemoved)
      this.#log.info('host-expired', `Removed the ephemeral host ${name}, which is gone.`, { reason });
    return isRemoved;
  }

  /**
   * Writes `leaderTime` to the log. The next leader continues from the last write, so the pause between writes is about
   * half the shortest absence of a host, or half this term if that is shorter.
   */
  async #saveTime(): Promise<void> {
    const moment = this.#now();
    if (moment === null) return;
    const { state, leaderTime, term } = moment;
    const ageing = ephemeralMembers(state).filter(
      (host) => isGone(host) && goneMs(state, host) < GONE_MS_MIN.age,
    );
    if (ageing.length === 0) return;
    const shortestMs = Math.min(
      performance.now() - term.beganAtMs,
      ...ageing.map((host) => goneMs(moment, host)),
    );
    const pauseMs = Math.min(Math.max(shortestMs / 2, CHECKPOINT_MS_MIN), CHECKPOINT_MS_MAX);
    if (leaderTime - state.leaderTime >= pauseMs)
      await this.#apply({ kind: 'ephemeral-update', leaderTime, hosts: [] });
  }

  async #apply(proposal: Proposal): Promise<boolean> {
    const answer = await this.#replica.leadership.propose(proposal);
    return answer.kind === 'applied' && answer.result.kind !== 'refused';
  }

  /** The present state and times, as the leader sees them; null unless this replica leads. */
  #now(): LeaderMoment | null {
    const { state, raft, clusterTime } = this.#replica;
    if (state === null || raft.role !== 'leader') return null;
    const nowMs = Math.floor(performance.now());
    if (this.#term?.term !== raft.term) {
      const schedule = new CallSchedule((id) => this.#replica.reachesAgent(id));
      this.#term = { term: raft.term, beganAtMs: nowMs, schedule, offsetMs: -nowMs };
    }
    const term = this.#term;
    // Never fall behind the `leaderTime` in the log: a new leader may still be applying entries of its predecessor.
    term.offsetMs = Math.max(term.offsetMs, state.leaderTime - nowMs);
    return { state, term, clusterTime, leaderTime: nowMs + term.offsetMs };
  }
}
