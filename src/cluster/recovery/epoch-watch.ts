/**
 * Detects that the cluster was recovered into a newer epoch without this host. Every two seconds, or less often in a
 * large cluster, EpochWatch asks one disconnected member for its epoch, and accepts the answer only from the holder of that member's key. A newer epoch is
 * only reported in `status`; the user decides what happens to this host's data. An older epoch is reported too, because
 * a member whose disk was rolled back that far may know no other host to ask.
 */

import type { ReplicaId } from '../../../raft/index.ts';
import { untilTick } from '../../../raft/tick.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { deadline } from '../../lib/deadline.ts';
import { type Log, reportTo } from '../../lib/log.ts';
import { Worker } from '../../lib/worker.ts';
import { keyOf } from '../certificates/credentials.ts';
import type { Membership } from '../cluster-file.ts';
import { endpointsFrom } from '../peers/member-endpoints.ts';
import { extraPauseMs } from '../peers/retry-pace.ts';
import type { Replica } from '../replica/replica.ts';
import { probe } from '../rpc/probe.ts';
import type { Member } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { memberByReplica } from '../state/state.ts';

const INTERVAL_MS = 2_000;
const PROBE_MS = 1_000;
/** While there is a leader, a member is asked again after a quarter of the time that it has been away, or after this. */
const PAUSE_MS_MAX = 600_000;

interface WatchingReplica extends Pick<Replica, 'id' | 'peers' | 'state'> {
  readonly raft: Pick<Replica['raft'], 'leader'>;
  readonly trust: Pick<Replica['trust'], 'obeys'>;
}

export class EpochWatch implements AsyncDisposable {
  readonly #replica: WatchingReplica;
  readonly #membership: Pick<Membership, 'clusterId' | 'epoch'>;
  readonly #log: Log;
  readonly #worker: Worker;
  /** A round-robin counter that selects the disconnected member to ask next. */
  #turn = 0;
  /** When each disconnected member was first asked, and when it may be asked again. */
  readonly #asked = new Map<NodeId, { readonly firstAtMs: number; readonly nextAtMs: number }>();
  #problem: Problem | null = null;
  /** The replicas whose hosts have last responded from an older epoch. */
  readonly #outdated = new Set<ReplicaId>();

  constructor(replica: WatchingReplica, membership: Pick<Membership, 'clusterId' | 'epoch'>, log: Log) {
    this.#replica = replica;
    this.#membership = membership;
    this.#log = log;
    this.#worker = new Worker({
      run: async (signal) => {
        await this.askNext(signal);
        this.#worker.wake(untilTick(INTERVAL_MS + extraPauseMs(replica.state)));
      },
      onError: reportTo(
        log,
        'epoch-watch-failed',
        'Cannot query an unreachable member for its cluster epoch.',
      ),
    });
    this.#worker.wake(INTERVAL_MS);
  }

  /** The problem that reports a newer epoch; null until one is found. Never cleared, because epochs never go back. */
  get problem(): Problem | null {
    return this.#problem;
  }

  /** The members that run in an older epoch. */
  get problems(): readonly Problem[] {
    if (this.#outdated.size === 0) return [];
    const outdated = this.#silentMembers().filter(({ replicaId }) => this.#outdated.has(replicaId));
    return outdated.map(({ name }) => problem('peer-in-older-epoch', { name }));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  /** Asks one disconnected member for its epoch. */
  async askNext(signal: AbortSignal): Promise<void> {
    const member = this.#problem === null ? this.#takeTurn() : undefined;
    if (member === undefined) return;
    const { clusterId, epoch } = this.#membership;
    const { name, publicKey } = member;
    const own = memberByReplica(this.#replica.state, this.#replica.id);
    const answers = endpointsFrom(own, member).map((endpoint) =>
      probe(endpoint, (leaf) => keyOf(leaf) === publicKey, deadline(PROBE_MS, signal)),
    );
    const answer = (await Promise.all(answers)).find((one) => one !== null);
    this.#outdated.delete(member.replicaId);
    if (answer === undefined || answer.clusterId !== clusterId) return;
    // A session that has opened meanwhile is the later evidence.
    if (!this.#silentMembers().some(({ nodeId }) => nodeId === member.nodeId)) return;
    if (answer.epoch < epoch) this.#outdated.add(member.replicaId);
    if (answer.epoch <= epoch || !this.#replica.trust.obeys('newer-epoch', member.replicaId)) return;
    this.#problem = newerEpoch(name, answer.epoch, epoch);
    this.#log.error('newer-epoch', this.#problem.text, { fix: this.#problem.fix });
  }

  /** The next member to ask. A host that stays away, perhaps behind NAT where no query arrives, is asked ever less often. */
  #takeTurn(): Member | undefined {
    const nowMs = performance.now();
    const silent = this.#silentMembers();
    const away = new Set(silent.map(({ nodeId }) => nodeId));
    for (const nodeId of this.#asked.keys()) if (!away.has(nodeId)) this.#asked.delete(nodeId);
    for (const id of this.#outdated)
      if (!silent.some(({ replicaId }) => replicaId === id)) this.#outdated.delete(id);
    const hasLeader = this.#replica.raft.leader !== null;
    // A query would overtake the queue of a busy voter. In another epoch, that voter ends the wait by itself.
    const busy = this.#replica.peers().flatMap(({ replica, waitsAt }) => (waitsAt ? replica : []));
    const due = silent
      .filter(({ replicaId }) => !busy.includes(replicaId))
      .filter(({ nodeId }) => !hasLeader || (this.#asked.get(nodeId)?.nextAtMs ?? 0) <= nowMs);
    const member = due[this.#turn++ % Math.max(1, due.length)];
    if (member === undefined) return undefined;
    const firstAtMs = this.#asked.get(member.nodeId)?.firstAtMs ?? nowMs;
    this.#asked.set(member.nodeId, {
      firstAtMs,
      nextAtMs: nowMs + Math.min((nowMs - firstAtMs) / 4, PAUSE_MS_MAX),
    });
    return member;
  }

  #silentMembers(): readonly Member[] {
    const { state } = this.#replica;
    return this.#replica
      .peers()
      .filter(({ connected }) => !connected)
      .flatMap(({ replica }) => memberByReplica(state, replica) ?? []);
  }
}

function newerEpoch(name: string, theirs: number, ours: number): Problem {
  return problem('newer-epoch', { name, theirs, ours });
}
