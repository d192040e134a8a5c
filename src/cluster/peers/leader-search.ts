/**
 * Finds the leader for a host that has none, because the voters or their addresses have changed. The voters cannot dial a
 * host behind NAT or a firewall. So the host tries its contacts and the DNS names of the voters, and asks the members
 * that it knows where the leader is. All of these are only hints: whoever responds has to prove that it is a member.
 *
 * In a large cluster, hundreds of hosts lose the leader together. Each learner then asks the members in its own random
 * order, one at a time, so that a member gets about one request in each pause.
 */
import { randomInt, type X509Certificate } from 'node:crypto';
import type { Endpoint, RaftStatus, ReplicaId } from '../../../raft/index.ts';
import { backoffMs } from '../../lib/async/backoff.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { cidrBase } from '../../lib/net/cidr.ts';
import type { CaChain } from '../certificates/ca-chain.ts';
import { certificateNames } from '../certificates/certificate-authority.ts';
import type { Credentials } from '../certificates/credentials.ts';
import type { KnownMember } from '../cluster-file.ts';
import { probe } from '../rpc/probe.ts';
import { leaseKey } from '../state/leases/lease.ts';
import { type ClusterState, memberByReplica, ownLease } from '../state/state.ts';
import type { Voucher } from '../trust/ca-proofs.ts';
import type { Trust } from '../trust/trust.ts';
import { hasAddress, namedEndpoints, resolveEndpoints } from './dns-names.ts';
import { endpointsFrom } from './member-endpoints.ts';
import { extraPauseMs, slowdown } from './retry-pace.ts';

/** The pause before the first attempt, which is longer than an election. It doubles each time all hosts were asked. */
const PAUSE_MS_MIN = 3_000;
const PAUSE_MS_MAX = 10_000;
/** The pause between two attempts at the contacts and DNS names. */
const CONTACT_MS = 5_000;
const ASKED_AT_ONCE = 8;
const PROBE_MS = 2_000;
/**
 * The modulus for shuffling the members: multiplying their replica ids by a number modulo this prime permutes
 * them.
 */
const SHUFFLE_PRIME = 65_521;

export interface LeaderlessReplica {
  readonly id: ReplicaId;
  readonly raft: Pick<RaftStatus, 'leader'>;
  readonly state: ClusterState | null;
  readonly credentials: Pick<Credentials, 'isReplica'>;
  readonly trust: Pick<Trust, 'countsAsVoter' | 'proofs'>;
  knownVoters(): readonly KnownMember[];
}

export interface LeaderSearchOptions {
  readonly contacts: readonly Endpoint[];
  /** Called with a member that has proved its identity at an endpoint. */
  readonly onFound: (member: ReplicaId, endpoint: Endpoint) => void;
  /** True if this host waits for its handshake at an endpoint. A query there would only add to the load. */
  readonly isWaitingAt?: (endpoint: Endpoint) => boolean;
  readonly log: Log;
}

export class LeaderSearch implements AsyncDisposable {
  readonly #replica: LeaderlessReplica;
  readonly #options: LeaderSearchOptions;
  readonly #worker: Worker;
  readonly #contactWorker: Worker;
  #contacts: readonly Endpoint[];
  #found: ReplicaId | null = null;
  /** How many hosts have been asked since the leader was lost. */
  #asked = 0;
  readonly #shuffleFactor = randomInt(1, SHUFFLE_PRIME);

  constructor(replica: LeaderlessReplica, options: LeaderSearchOptions) {
    this.#replica = replica;
    this.#options = options;
    this.#contacts = options.contacts;
    const onError = reportTo(options.log, 'leader-search-failed', 'Cannot ask other members for the leader.');
    this.#worker = new Worker({ run: (signal) => this.#search(signal), retryMs: PAUSE_MS_MAX, onError });
    this.#contactWorker = new Worker({ run: (signal) => this.#tryContacts(signal), onError });
  }

  /** The leader that was found. This host must connect to it, although its log may not list it as a voter yet. */
  get found(): readonly ReplicaId[] {
    return this.#found === null ? [] : [this.#found];
  }

  /**
   * Schedules a search if there is no leader, or resets it if there is one. To be called when the leader may
   * have changed.
   */
  update(): void {
    const { leader } = this.#replica.raft;
    if (leader === null) {
      if (this.#asked === 0) this.#worker.wake(PAUSE_MS_MIN + this.#extraPauseMs());
      this.#contactWorker.wake(PAUSE_MS_MIN + this.#extraPauseMs());
      return;
    }
    this.#asked = 0;
    if (leader !== this.#found) this.#found = null;
  }

  /** Tries an address or name now. If a member responds, resolves with it, and keeps the contact until the agent stops. */
  async addContact(contact: Endpoint, signal: AbortSignal): Promise<ReplicaId | null> {
    const member = await this.#tryContact(contact, signal);
    if (member !== null) this.#contacts = [...this.#options.contacts, contact];
    return member;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#worker.close(), this.#contactWorker.close()]);
  }

  async #tryContacts(signal: AbortSignal): Promise<void> {
    const replica = this.#replica;
    if (replica.raft.leader !== null) return;
    this.#contactWorker.wake(CONTACT_MS + this.#extraPauseMs());
    const voters = replica.knownVoters().filter(({ replicaId }) => replicaId !== replica.id);
    const all = new Map(
      [...this.#contacts, ...namedEndpoints(voters), ...this.#possibleVouchers(voters)].map((one) => [
        `${one.host} ${one.port}`,
        one,
      ]),
    );
    const contacts = [...all.values()].filter((contact) => !this.#options.isWaitingAt?.(contact));
    await Promise.all(contacts.map((contact) => this.#tryContact(contact, signal)));
  }

  /**
   * The endpoints of the voters, if this host's CA is too old to verify the leader; else none. This host then needs a
   * voter that vouches for the leader, and in a large cluster the random search would rarely reach a voter.
   */
  #possibleVouchers(voters: readonly KnownMember[]): readonly Endpoint[] {
    const { id, state, trust } = this.#replica;
    if (trust.proofs.outrunForMs === null) return [];
    const members = voters.flatMap(({ replicaId }) => memberByReplica(state, replicaId) ?? []);
    return members.flatMap((member) => endpointsFrom(memberByReplica(state, id), member));
  }

  async #tryContact(contact: Endpoint, signal: AbortSignal): Promise<ReplicaId | null> {
    for (const endpoint of await resolveEndpoints([contact], signal)) {
      const member = await this.#identify(endpoint, signal);
      if (member === null || member.id === this.#replica.id) continue;
      if (!member.isLeader) this.#options.onFound(member.id, endpoint);
      await this.#follow(member.isLeader ? endpoint : member.leader, member, signal);
      return member.id;
    }
    return null;
  }

  async #search(signal: AbortSignal): Promise<void> {
    const endpoints = this.#replica.raft.leader === null ? this.#endpoints() : [];
    if (endpoints.length === 0) return;
    const start = this.#asked % endpoints.length;
    const count = this.#isSlowed ? 1 : ASKED_AT_ONCE;
    const batch = endpoints.slice(start, start + count);
    const rounds = Math.floor(this.#asked / endpoints.length);
    this.#asked += batch.length;
    let hasConnected = false;
    const onConnect = (): void => {
      hasConnected = true;
    };
    const asked = batch.map(async ({ isInNetwork, ...endpoint }) => {
      if (this.#options.isWaitingAt?.(endpoint)) return;
      const member = await this.#identify(endpoint, signal, onConnect);
      // An address in the container network is not used for the session, because that network depends on the session.
      if (member !== null)
        await this.#follow(member.isLeader && !isInNetwork ? endpoint : member.leader, member, signal);
    });
    await Promise.all(asked);
    // The extra pause limits the load of TLS handshakes, so it applies only if a member has accepted the connection.
    const extraMs = hasConnected ? this.#extraPauseMs() : 0;
    this.#worker.wake(backoffMs(rounds + 1, PAUSE_MS_MIN, PAUSE_MS_MAX) + extraMs);
  }

  #extraPauseMs(): number {
    return this.#isSlowed ? extraPauseMs(this.#replica.state) : 0;
  }

  /**
   * True if this host searches less often, because it is a learner in a large cluster. Voters are few, and
   * the quorum may depend on their search, so they keep the usual pace.
   */
  get #isSlowed(): boolean {
    const { id } = this.#replica;
    const isVoter = this.#replica.knownVoters().some(({ replicaId }) => replicaId === id);
    return slowdown(this.#replica.state) > 1 && !isVoter;
  }

  /**
   * The endpoints at which to ask the other members. Hosts behind NAT come last, because they are the least
   * likely to accept a connection. They are also asked through the container network, whose tunnels between
   * them outlast the leader.
   */
  #endpoints(): readonly (Endpoint & { readonly isInNetwork?: true })[] {
    const { id, state } = this.#replica;
    const members = [...(state?.members.values() ?? [])].filter(({ replicaId }) => replicaId !== id);
    const rankOf = (replica: ReplicaId): number => (replica * this.#shuffleFactor) % SHUFFLE_PRIME;
    if (slowdown(state) > 1) members.sort((a, b) => rankOf(a.replicaId) - rankOf(b.replicaId));
    members.sort((a, b) => Number(a.localAddress !== undefined) - Number(b.localAddress !== undefined));
    const own = memberByReplica(state, id);
    return members.flatMap((member) => {
      const lease = member.localAddress && state ? ownLease(state, member.nodeId) : undefined;
      const inNetwork = lease && {
        host: cidrBase(leaseKey(lease)),
        port: member.port,
        isInNetwork: true as const,
      };
      return [...endpointsFrom(own, member), ...(inNetwork ? [inNetwork] : [])];
    });
  }

  /**
   * Checks whether the leader is at `hint`, and reports it if so. The hint comes from the response of
   * `informant`, which may be the leader itself.
   */
  async #follow(hint: Endpoint | null, informant: Voucher, signal: AbortSignal): Promise<void> {
    // An address only, so that a response cannot make this host look up a name.
    if (hint === null || !hasAddress(hint)) return;
    if (this.#replica.raft.leader !== null || this.#options.isWaitingAt?.(hint)) return;

    const leader = await this.#verifyLeader(hint, informant, signal);
    if (leader === null || this.#replica.raft.leader !== null) return;
    this.#found = leader;
    this.#options.onFound(leader, hint);
  }

  /** The replica id of the host at an endpoint, if it leads and counts as a voter; otherwise null. */
  async #verifyLeader(
    endpoint: Endpoint,
    informant: Voucher,
    signal: AbortSignal,
  ): Promise<ReplicaId | null> {
    const { trust } = this.#replica;
    const host = await this.#identify(endpoint, signal);
    if (host?.isLeader === false) return null;
    if (
      host !== null &&
      (trust.countsAsVoter(host.id) || (await trust.proofs.request(host.id, endpoint, signal)))
    )
      return host.id;
    return await trust.proofs.requestVouched(informant, endpoint, signal);
  }

  /** Asks the host at an endpoint for the leader; null unless it is a member of this cluster. */
  async #identify(
    endpoint: Endpoint,
    signal: AbortSignal,
    onConnect = (): void => undefined,
  ): Promise<Identified | null> {
    const { credentials, state } = this.#replica;
    let id: ReplicaId | undefined;
    let cas: CaChain = [];
    const isMember = (certificate: X509Certificate, issuers: CaChain): boolean => {
      cas = issuers;
      id = certificateNames(certificate)?.replicaId;
      return id !== undefined && credentials.isReplica(certificate, id, state);
    };
    const response = await probe(endpoint, isMember, deadline(PROBE_MS, signal), { onConnect });
    return response === null || id === undefined
      ? null
      : { id, cas, isLeader: response.isLeader, leader: response.leader };
  }
}

interface Identified extends Voucher {
  readonly isLeader: boolean;
  readonly leader: Endpoint | null;
}
