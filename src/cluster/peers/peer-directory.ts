/** Decides which members this host connects to, and at which addresses. */

import type { Endpoint, RaftSummary, ReplicaId } from '../../../raft/index.ts';
import { isLarge } from '../../../raft/index.ts';
import { deadline } from '../../lib/async/deadline.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { KnownMember } from '../cluster-file.ts';
import type { Location } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { memberByReplica } from '../state/state.ts';
import { hasAddress } from './dns-names.ts';
import { votersOf } from './known-members.ts';
import { type LeaderlessReplica, LeaderSearch } from './leader-search.ts';
import { learnerEndpoints } from './learner-peers.ts';
import { AddressSearch, type SearchingReplica } from './member-addresses.ts';
import { endpointsFrom } from './member-endpoints.ts';
import { slowdown } from './retry-pace.ts';

/** The timeout of a request that is sent only to make the transport dial. */
const DIAL_MS = 500;

interface DirectoryReplica extends LeaderlessReplica, SearchingReplica {
  readonly raft: RaftSummary;
}

export interface PeerDirectoryOptions {
  /** The voters in cluster.json. */
  readonly known: readonly KnownMember[];
  readonly contacts: readonly Endpoint[];
  /** Called when a search has found a member, which `wanted` may now include. */
  readonly onFound: () => void;
  readonly log: Log;
}

export class PeerDirectory implements AsyncDisposable {
  readonly leaderSearch: LeaderSearch;
  /** The learners from which this host fetches container lists directly. */
  learnerPeers: readonly ReplicaId[] = [];
  readonly #replica: DirectoryReplica;
  readonly #options: PeerDirectoryOptions;
  readonly #addressSearch: AddressSearch;

  constructor(replica: DirectoryReplica, options: PeerDirectoryOptions) {
    this.#replica = replica;
    this.#options = options;
    this.#addressSearch = new AddressSearch(replica, options.log, () =>
      replica.raft.role === 'learner' ? slowdown(replica.state) : 1,
    );
    this.leaderSearch = new LeaderSearch(replica, {
      contacts: options.contacts,
      onFound: (member, endpoint) => {
        this.#addressSearch.prefer(member, endpoint);
        options.onFound();
        // Send a probe, because a request makes the transport dial at once, whatever its backoff.
        void replica.ask(member, { method: 'probe' }, deadline(DIAL_MS));
      },
      isWaitingAt: ({ host, port }) =>
        replica.peers().some(({ waitsAt }) => waitsAt?.host === host && waitsAt.port === port),
      log: options.log,
    });
  }

  /**
   * The peers to connect to. A voter connects to all members, so that it can take over as leader at once; a learner
   * connects to the voters, and to other learners only for their container lists.
   */
  wanted(): readonly ReplicaId[] {
    const { role, configuration } = this.#replica.raft;
    const all = new Set([
      ...votersOf(configuration, this.#options.known),
      ...this.leaderSearch.found,
      ...(role === 'learner' ? this.learnerPeers : configuration.learners),
    ]);
    all.delete(this.#replica.id);
    return [...all];
  }

  /** Whether this replica and the peer are both learners, as far as this one knows. */
  isFellowLearner(peer: ReplicaId): boolean {
    const { role, leader, configuration } = this.#replica.raft;
    if (role !== 'learner' || peer === leader || this.leaderSearch.found.includes(peer)) return false;
    // Trust the configuration only if it lists this replica: a new host that replays the log passes through older
    // configurations, in which today's voters are learners.
    return configuration.learners.includes(this.#replica.id) && configuration.learners.includes(peer);
  }

  /**
   * Whether Raft's messages to the peer use the TLS session instead of datagrams. In a large cluster, datagrams are
   * used only between voters.
   */
  prefersSession(peer: ReplicaId): boolean {
    const { role, configuration } = this.#replica.raft;
    const { voters, outgoing } = configuration;
    if (!isLarge(configuration)) return false;
    return role === 'learner' || !(voters.includes(peer) || outgoing.includes(peer));
  }

  /**
   * Whether this host must wait in the peer's handshake queue, as one of many learners that all dial it when it restarts.
   */
  waitsItsTurn(peer: ReplicaId): boolean {
    const { role, configuration } = this.#replica.raft;
    return role === 'learner' && isLarge(configuration) && !this.isFellowLearner(peer);
  }

  /** Records that a member has responded at an endpoint, which may not be the one in its record. */
  foundAt(nodeId: NodeId, endpoint: Endpoint): void {
    const member =
      this.#replica.state?.members.get(nodeId) ?? this.#options.known.find((one) => one.nodeId === nodeId);
    if (member !== undefined) this.#addressSearch.add(member.replicaId, endpoint);
  }

  /** The addresses at which this host may reach a replica, those from its member record first. */
  endpointsOf(replica: ReplicaId): readonly Endpoint[] {
    if (this.#addressSearch.isPreferred(replica)) return this.#addressSearch.of(replica);
    if (this.learnerPeers.includes(replica) && this.isFellowLearner(replica))
      return learnerEndpoints(this.#replica.state, this.#replica.id, replica);
    return this.#endpointsFrom(memberByReplica(this.#replica.state, this.#replica.id), replica);
  }

  /** The address at which hosts outside a replica's site may reach it. */
  publicEndpointOf(replica: ReplicaId): Endpoint | undefined {
    return this.#endpointsFrom(undefined, replica)[0];
  }

  #endpointsFrom(own: Location | undefined, replica: ReplicaId): readonly Endpoint[] {
    const { known } = this.#options;
    const member = memberByReplica(this.#replica.state, replica);
    const stored = known.filter((one) => one.replicaId === replica).map(({ endpoint }) => endpoint);
    const recorded = member === undefined ? stored : endpointsFrom(own, member);
    return [...recorded, ...this.#addressSearch.of(replica), ...this.#contactsFor(replica)];
  }

  /**
   * The contact addresses at which to try a replica. A learner of a large cluster skips those of other
   * voters, in whose handshake queues it would wait in vain.
   */
  #contactsFor(replica: ReplicaId): readonly Endpoint[] {
    const contacts = this.#options.contacts.filter(hasAddress);
    if (contacts.length === 0 || !this.waitsItsTurn(replica)) return contacts;
    const others = this.#replica.knownVoters().filter(({ replicaId }) => replicaId !== replica);
    return contacts.filter(
      ({ host, port }) => !others.some(({ endpoint }) => endpoint.host === host && endpoint.port === port),
    );
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.leaderSearch[Symbol.asyncDispose]();
    await this.#addressSearch[Symbol.asyncDispose]();
  }
}
