/**
 * Finds the leader for a host that was off while the voters changed. Its log names the wrong voters, and the new ones
 * cannot dial it if it is behind NAT or a firewall. So it asks the members that it knows where the leader is. Their
 * responses are only hints: the host at that address has to prove that it is a member.
 */
import type { X509Certificate } from 'node:crypto';
import type { Endpoint, RaftStatus, ReplicaId } from '../../raft/index.ts';
import { deadline } from '../lib/deadline.ts';
import { type Log, reportTo } from '../lib/log.ts';
import { parseIp } from '../lib/net/ip.ts';
import { Worker } from '../lib/worker.ts';
import { certificateNames } from './certificates/certificate-authority.ts';
import type { Credentials } from './certificates/credentials.ts';
import { endpointsFrom } from './member-endpoints.ts';
import { probe } from './probe.ts';
import { type ClusterState, memberByReplica } from './state/state.ts';

/** The pause before the first attempt, which is longer than an election. It doubles each time all hosts were asked. */
const PAUSE_MS_MIN = 3_000;
const PAUSE_MS_MAX = 30_000;
const ASKED_AT_ONCE = 8;
const PROBE_MS = 2_000;

export interface LeaderlessReplica {
  readonly id: ReplicaId;
  readonly raft: Pick<RaftStatus, 'leader'>;
  readonly state: ClusterState | null;
  readonly credentials: Pick<Credentials, 'isReplica'>;
}

export interface LeaderSearchOptions {
  /** Addresses to ask before those of the members. */
  readonly contacts: readonly Endpoint[];
  readonly onFound: (leader: ReplicaId, endpoint: Endpoint) => void;
  readonly log: Log;
}

export class LeaderSearch implements AsyncDisposable {
  readonly #replica: LeaderlessReplica;
  readonly #options: LeaderSearchOptions;
  readonly #worker: Worker;
  #found: ReplicaId | null = null;
  /** How many hosts have been asked since the leader was lost. */
  #asked = 0;

  constructor(replica: LeaderlessReplica, options: LeaderSearchOptions) {
    this.#replica = replica;
    this.#options = options;
    this.#worker = new Worker({
      run: (signal) => this.#search(signal),
      retryMs: PAUSE_MS_MAX,
      onError: reportTo(options.log, 'leader-search-failed', 'Cannot ask other members for the leader.'),
    });
  }

  /** The leader that was found. This host must connect to it, although its log may not list it as a voter yet. */
  get found(): readonly ReplicaId[] {
    return this.#found === null ? [] : [this.#found];
  }

  /** To be called when the leader may have changed. */
  update(): void {
    const { leader } = this.#replica.raft;
    if (leader === null) {
      if (this.#asked === 0) this.#worker.wake(PAUSE_MS_MIN);
      return;
    }
    this.#asked = 0;
    if (leader !== this.#found) this.#found = null;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  async #search(signal: AbortSignal): Promise<void> {
    const endpoints = this.#replica.raft.leader === null ? this.#endpoints() : [];
    if (endpoints.length === 0) return;
    const start = this.#asked % endpoints.length;
    const batch = endpoints.slice(start, start + ASKED_AT_ONCE);
    const rounds = Math.floor(this.#asked / endpoints.length);
    this.#asked += batch.length;
    await Promise.all(batch.map((endpoint) => this.#follow(endpoint, signal)));
    this.#worker.wake(Math.min(PAUSE_MS_MIN * 2 ** rounds, PAUSE_MS_MAX));
  }

  /** Whom to ask. Hosts behind NAT come last, because they are the least likely to accept a connection. */
  #endpoints(): readonly Endpoint[] {
    const { id, state } = this.#replica;
    const members = [...(state?.members.values() ?? [])]
      .filter(({ replicaId }) => replicaId !== id)
      .toSorted((a, b) => Number(a.localAddress !== undefined) - Number(b.localAddress !== undefined));
    const own = memberByReplica(state, id);
    return [...this.#options.contacts, ...members.flatMap((member) => endpointsFrom(own, member))];
  }

  async #follow(endpoint: Endpoint, signal: AbortSignal): Promise<void> {
    const member = await this.#identify(endpoint, signal);
    const hint = member?.isLeader ? endpoint : member?.leader;
    // An address only, so that a response cannot make this host look up a name.
    if (hint == null || (hint !== endpoint && parseIp(hint.host) === undefined)) return;
    const leader = hint === endpoint ? member : await this.#identify(hint, signal);
    if (leader?.isLeader !== true || this.#replica.raft.leader !== null) return;
    this.#found = leader.id;
    this.#options.onFound(leader.id, hint);
  }

  /** Asks the host at an endpoint for the leader; null unless it is a member of this cluster. */
  async #identify(endpoint: Endpoint, signal: AbortSignal): Promise<Identified | null> {
    const { credentials, state } = this.#replica;
    let id: ReplicaId | undefined;
    const isMember = (certificate: X509Certificate): boolean => {
      id = certificateNames(certificate)?.replicaId;
      return id !== undefined && credentials.isReplica(certificate, id, state);
    };
    const response = await probe(endpoint, isMember, deadline(PROBE_MS, signal));
    return response === null || id === undefined
      ? null
      : { id, isLeader: response.isLeader, leader: response.leader };
  }
}

interface Identified {
  readonly id: ReplicaId;
  readonly isLeader: boolean;
  readonly leader: Endpoint | null;
}
