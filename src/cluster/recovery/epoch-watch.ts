/**
 * Detects that the cluster was recovered into a newer epoch without this host. Every two seconds, or less often in a large
 * cluster, it asks one disconnected member for its epoch, and accepts the response only from the holder of that member's key.
 * It finds older epochs too, because a member whose disk was rolled back that far may know no other host to ask.
 * way-back-watch.ts reports both; the user decides what happens to the data.
 */
import type { X509Certificate } from 'node:crypto';
import type { PeerStatus, ReplicaId } from '../../../raft/index.ts';
import { untilTick } from '../../../raft/tick.ts';
import { deadline } from '../../lib/deadline.ts';
import { type Log, reportTo } from '../../lib/log.ts';
import { Worker } from '../../lib/worker.ts';
import { keyOf } from '../certificates/credentials.ts';
import { endpointsFrom } from '../peers/member-endpoints.ts';
import { extraPauseMs } from '../peers/retry-pace.ts';
import type { Replica } from '../replica/replica.ts';
import { probe } from '../rpc/probe.ts';
import type { Member } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { memberByReplica } from '../state/state.ts';
import { compareEpochs, type Epoch } from './epoch-order.ts';

const INTERVAL_MS = 2_000;
const PROBE_MS = 1_000;
/** While there is a leader, a member is asked again after a quarter of the time that it has been away, or after this. */
const PAUSE_MS_MAX = 600_000;

interface WatchingReplica extends Pick<Replica, 'id' | 'peers' | 'state'> {
  readonly raft: Pick<Replica['raft'], 'leader'>;
  readonly trust: Pick<Replica['trust'], 'countsOrReport'>;
}

export interface EpochWatchOptions {
  readonly clusterId: string;
  readonly epoch: () => Epoch;
  /** Called when a member of another epoch is found. */
  readonly onFound: () => void;
  readonly log: Log;
}

export interface NewerEpoch {
  readonly member: Member;
  readonly number: number;
}

export class EpochWatch implements AsyncDisposable {
  readonly #replica: WatchingReplica;
  readonly #options: EpochWatchOptions;
  readonly #worker: Worker;
  /** A round-robin counter that selects the disconnected member to ask next. */
  #turn = 0;
  /** When each disconnected member was first asked, and when it may be asked again. */
  readonly #asked = new Map<NodeId, { readonly firstAtMs: number; readonly nextAtMs: number }>();
  #newer: NewerEpoch | null = null;
  /** The replicas whose hosts have last responded from an older epoch. */
  readonly #outdated = new Set<ReplicaId>();

  constructor(replica: WatchingReplica, options: EpochWatchOptions) {
    this.#replica = replica;
    this.#options = options;
    this.#worker = new Worker({
      run: async (signal) => {
        await this.askNext(signal);
        this.#worker.wake(untilTick(INTERVAL_MS + extraPauseMs(replica.state)));
      },
      onError: reportTo(
        options.log,
        'epoch-watch-failed',
        'Cannot query an unreachable member for its cluster epoch.',
      ),
    });
    this.#worker.wake(INTERVAL_MS);
  }

  /** Null until a newer epoch is found. It stays known while its host is off, but a session shows that the two share one. */
  get newer(): NewerEpoch | null {
    const member = this.#newer?.member;
    const isConnected = ({ replica, connected }: PeerStatus): boolean =>
      connected && replica === member?.replicaId;
    if (member !== undefined && this.#replica.peers().some(isConnected)) this.#newer = null;
    return this.#newer;
  }

  /** The members that run in an older epoch. */
  get older(): readonly Member[] {
    if (this.#outdated.size === 0) return [];
    return this.#silentMembers().filter(({ replicaId }) => this.#outdated.has(replicaId));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  /** Asks one disconnected member for its epoch. */
  async askNext(signal: AbortSignal): Promise<void> {
    const member = this.newer === null ? this.#takeTurn() : undefined;
    if (member === undefined) return;
    const theirs = await this.#epochOf(member, signal);
    this.#outdated.delete(member.replicaId);
    // A session that has opened meanwhile is the later evidence.
    if (theirs === null || !this.#silentMembers().some(({ nodeId }) => nodeId === member.nodeId)) return;
    const lead = compareEpochs(theirs, this.#options.epoch());
    if (lead < 0) this.#outdated.add(member.replicaId);
    else if (lead > 0 && this.#replica.trust.countsOrReport('newer-epoch', member.replicaId))
      this.#newer = { member, number: theirs.number };
    else return;
    this.#options.onFound();
  }

  /** Null unless the member responds from this cluster. */
  async #epochOf(member: Member, signal: AbortSignal): Promise<Epoch | null> {
    const own = memberByReplica(this.#replica.state, this.#replica.id);
    let cas: readonly X509Certificate[] = [];
    const verify = (leaf: X509Certificate, issuers: readonly X509Certificate[]): boolean => {
      const isMember = keyOf(leaf) === member.publicKey;
      if (isMember) cas = issuers;
      return isMember;
    };
    const answers = endpointsFrom(own, member).map((endpoint) =>
      probe(endpoint, verify, deadline(PROBE_MS, signal)),
    );
    const answer = (await Promise.all(answers)).find((one) => one !== null);
    return answer?.clusterId === this.#options.clusterId ? { number: answer.epoch, cas } : null;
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
