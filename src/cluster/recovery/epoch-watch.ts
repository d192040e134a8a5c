/**
 * Finds out why a member is absent. Every two seconds, or less often in a large cluster, it probes one such
 * member, and accepts the response only from the holder of that member's key. The response may show:
 *
 * - a newer epoch: the cluster was recovered without this host;
 * - an older epoch: the member was rolled back to before a recovery, and may know no host to ask itself;
 * - an outdated CA: the member has missed too many replacements to verify the leader.
 *
 * recovery-plan-watch.ts reports them. The user decides what happens to the data.
 */
import type { X509Certificate } from 'node:crypto';
import type { PeerStatus, ReplicaId } from '../../../raft/index.ts';
import { untilTick } from '../../../raft/tick.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { keyOf } from '../certificates/credentials.ts';
import { endpointsFrom } from '../peers/member-endpoints.ts';
import { extraPauseMs } from '../peers/retry-pace.ts';
import type { Replica } from '../replica/replica.ts';
import { probe } from '../rpc/probe.ts';
import type { Member } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { memberByReplica } from '../state/state.ts';
import { compareEpochs, type Epoch, hasOutdatedCa } from './epoch-order.ts';

const INTERVAL_MS = 2_000;
const PROBE_MS = 1_000;
/**
 * The longest pause before an absent member is asked again. While there is a leader, the pause is a quarter
 * of the member's absence so far.
 */
const PAUSE_MS_MAX = 600_000;
/** How long a host with an outdated CA may take to find a voter that vouches for the leader. */
export const VOUCHING_MS = 8_000;

interface WatchingReplica extends Pick<Replica, 'id' | 'peers' | 'state'> {
  readonly raft: Pick<Replica['raft'], 'leader'>;
  readonly trust: Pick<Replica['trust'], 'countsOrReport' | 'noteOutdatedCa'>;
}

export interface EpochWatchOptions {
  readonly clusterId: string;
  readonly epoch: () => Epoch;
  /** The connected members that ignore this host although it is the leader. */
  readonly ignoringPeers: () => readonly ReplicaId[];
  /** Called when a member of another epoch, or with an outdated CA, is found. */
  readonly onFound: () => void;
  readonly log: Log;
}

export interface NewerEpoch {
  readonly member: Member;
  readonly number: number;
}

interface Response extends Epoch {
  readonly hasLeader: boolean;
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
  readonly #inOlderEpoch = new Set<ReplicaId>();
  /** The replicas whose hosts have last responded with an outdated CA. */
  readonly #outdatedCas = new Map<ReplicaId, { readonly sinceMs: number; readonly hasLasted: boolean }>();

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

  /**
   * The newer epoch that was found, or null. The finding lasts while the member that reported it is off, and
   * ends when a session with that member opens.
   */
  get newer(): NewerEpoch | null {
    const member = this.#newer?.member;
    const isConnected = ({ replica, connected }: PeerStatus): boolean =>
      connected && replica === member?.replicaId;
    if (member !== undefined && this.#replica.peers().some(isConnected)) this.#newer = null;
    return this.#newer;
  }

  /** The members that run in an older epoch. */
  get older(): readonly Member[] {
    if (this.#inOlderEpoch.size === 0) return [];
    return this.#disconnectedMembers().filter(({ replicaId }) => this.#inOlderEpoch.has(replicaId));
  }

  /** The members that cannot verify the leader, and have not found a voter that vouches for it. */
  get withOutdatedCa(): readonly Member[] {
    if (this.#outdatedCas.size === 0) return [];
    return this.#absentMembers().filter(({ replicaId }) => this.#outdatedCas.get(replicaId)?.hasLasted);
  }

  /**
   * Ends the pause before a member is asked again. To be called at a sign of life from it, because a member
   * that was away for long is asked rarely.
   */
  askSoon(peer: ReplicaId): void {
    const member = memberByReplica(this.#replica.state, peer);
    if (member !== undefined) this.#asked.delete(member.nodeId);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  /** Asks one absent member for its epoch. */
  async askNext(signal: AbortSignal): Promise<void> {
    const member = this.newer === null ? this.#takeTurn() : undefined;
    if (member === undefined) return;

    const theirs = await this.#epochOf(member, signal);
    this.#checkCa(member, theirs);
    this.#inOlderEpoch.delete(member.replicaId);
    // A session that has opened during the probe proves a common epoch, whatever the response says.
    if (theirs === null || !this.#disconnectedMembers().some(({ nodeId }) => nodeId === member.nodeId))
      return;

    const lead = compareEpochs(theirs, this.#options.epoch());
    if (lead < 0) this.#inOlderEpoch.add(member.replicaId);
    else if (lead > 0 && this.#replica.trust.countsOrReport('newer-epoch', member.replicaId))
      this.#newer = { member, number: theirs.number };
    else return;
    this.#options.onFound();
  }

  #checkCa({ replicaId }: Member, theirs: Response | null): void {
    if (theirs === null || theirs.hasLeader || !hasOutdatedCa(theirs, this.#options.epoch())) {
      this.#outdatedCas.delete(replicaId);
      return;
    }
    this.#replica.trust.noteOutdatedCa(replicaId);

    const nowMs = performance.now();
    const sinceMs = this.#outdatedCas.get(replicaId)?.sinceMs ?? nowMs;
    const hasLasted = nowMs - sinceMs >= VOUCHING_MS;
    this.#outdatedCas.set(replicaId, { sinceMs, hasLasted });
    if (hasLasted) this.#options.onFound();
    else this.askSoon(replicaId);
  }

  /** Probes a member for its epoch. Resolves with null unless the member responds from this cluster. */
  async #epochOf(member: Member, signal: AbortSignal): Promise<Response | null> {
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
    if (answer?.clusterId !== this.#options.clusterId) return null;
    return { number: answer.epoch, cas, hasLeader: answer.leader !== null };
  }

  /**
   * The next member to probe. A member that stays absent, perhaps unreachable behind NAT, is probed ever less often.
   */
  #takeTurn(): Member | undefined {
    const nowMs = performance.now();
    const absent = this.#absentMembers();
    this.#forgetAllBut(absent);

    const hasLeader = this.#replica.raft.leader !== null;
    // A voter at which this host is queued for a handshake is not probed, because that would bypass the queue. If the
    // voter is in another epoch, it refuses the handshake, and is probed then.
    const busy = this.#replica.peers().flatMap(({ replica, waitsAt }) => (waitsAt ? replica : []));
    const due = absent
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

  #forgetAllBut(absent: readonly Member[]): void {
    const nodeIds = new Set(absent.map(({ nodeId }) => nodeId));
    for (const nodeId of this.#asked.keys()) if (!nodeIds.has(nodeId)) this.#asked.delete(nodeId);

    const replicaIds = new Set(absent.map(({ replicaId }) => replicaId));
    for (const findings of [this.#inOlderEpoch, this.#outdatedCas])
      for (const id of findings.keys()) if (!replicaIds.has(id)) findings.delete(id);
  }

  /**
   * The members that are disconnected, or that ignore this host as their leader. A host accepts the session
   * of a leader that it knows as a learner, but then ignores its messages.
   */
  #absentMembers(): readonly Member[] {
    const ignoring = this.#options
      .ignoringPeers()
      .flatMap((id) => memberByReplica(this.#replica.state, id) ?? []);
    return [...this.#disconnectedMembers(), ...ignoring];
  }

  #disconnectedMembers(): readonly Member[] {
    const { state } = this.#replica;
    return this.#replica
      .peers()
      .filter(({ connected }) => !connected)
      .flatMap(({ replica }) => memberByReplica(state, replica) ?? []);
  }
}
