/** Maintains this host's sessions with the members that `PeerDirectory` selects, and reports on them. */
import type { PeerStatus, PeerTransport, ReplicaId } from '../../../raft/index.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { KnownMember } from '../cluster-file.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { type ClusterState, memberByReplica } from '../state/state.ts';
import { tunnelAddress } from './learner-peers.ts';
import type { PeerDirectory } from './peer-directory.ts';
import { PeerSet } from './peer-set.ts';

/** How soon a host behind NAT replaces a silent session. A router that gets a new address drops all sessions without notice. */
const NAT_SILENCE_MS = 6_000;

interface ConnectedReplica {
  readonly id: ReplicaId;
  readonly state: ClusterState | null;
  peers(): readonly PeerStatus[];
  nameOf(replica: ReplicaId): string;
}

export interface SessionsOptions {
  readonly transport: PeerTransport;
  readonly directory: PeerDirectory;
  /** The voters in cluster.json. */
  readonly known: readonly KnownMember[];
  /** Whether to start without sessions, as after `hold`. */
  readonly isHeld: boolean;
}

export class Sessions {
  readonly #replica: ConnectedReplica;
  readonly #transport: PeerTransport;
  readonly #directory: PeerDirectory;
  readonly #peerSet: PeerSet;
  readonly #listeners = new Set<(peer: ReplicaId) => void>();
  /** The `onContact` callback passed to `hold`; null while sessions are not on hold. */
  #onContact: ((address: string) => void) | null;
  #isClosed = false;

  constructor(replica: ConnectedReplica, { transport, directory, known, isHeld }: SessionsOptions) {
    this.#replica = replica;
    this.#transport = transport;
    this.#directory = directory;
    this.#onContact = isHeld ? () => undefined : null;
    this.#peerSet = new PeerSet({
      transport,
      wanted: () => directory.wanted(),
      initial: known.map(({ replicaId }) => replicaId),
    });
  }

  /**
   * Adapts the sessions to the present members. To be called when the state, the role or the configuration
   * may have changed.
   */
  update(): void {
    if (this.#isClosed) return;
    const isBehindNat = memberByReplica(this.#replica.state, this.#replica.id)?.behindNat === true;
    this.#transport.silenceMsMax = isBehindNat ? NAT_SILENCE_MS : undefined;
    this.#leaveTunnel();
    this.#peerSet.update();
  }

  /** Stops changing the peers. The transport's owner closes the sessions. */
  close(): void {
    this.#isClosed = true;
    this.#peerSet.close();
  }

  /**
   * Whether a session may open, which it may not during `hold`. Called by the transport before it opens a
   * session with the member at `address`.
   */
  mayConnect(address: string): boolean {
    this.#onContact?.(address);
    return !this.isHeld;
  }

  /**
   * Keeps sessions with these learners too, for requests. Such a session may run through the container network, so it
   * is no evidence of a host's address, and `Replica.peers` leaves it out.
   */
  connectToLearners(learners: readonly ReplicaId[]): void {
    if (this.#isClosed || learners.join() === this.#directory.learnerPeers.join()) return;
    this.#directory.learnerPeers = learners;
    this.#peerSet.update();
  }

  /** The members whose agents have a session with this one, whether or not their disks work. */
  connectedAgents(): readonly ReplicaId[] {
    return this.#transport.connectedReplicas();
  }

  /**
   * Calls `listener` when a session with a member opens, even if it replaces another session, and when a member's
   * last session closes. Returns a function that removes the listener.
   */
  onChange(listener: (peer: ReplicaId) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  with(replica: ReplicaId): ReturnType<PeerTransport['sessionWith']> {
    return this.#transport.sessionWith(replica);
  }

  hasDialled(replica: ReplicaId): boolean {
    return this.#transport.hasDialled(replica);
  }

  /** Reconnects the sessions that used an old address. To be called when the addresses of this host have changed. */
  readdress(addresses: ReadonlySet<Ip>): void {
    this.#transport.readdress(addresses);
  }

  /**
   * Replaces the session with a member if it is stuck. To be called when the network to that member has
   * failed or is back.
   */
  check(nodeId: NodeId): void {
    const member = this.#replica.state?.members.get(nodeId);
    if (member !== undefined) this.#transport.checkSession(member.replicaId);
  }

  get isHeld(): boolean {
    return this.#onContact !== null;
  }

  /**
   * Closes all sessions with members, and opens none until `release`. Meanwhile `onContact` is called with the address of
   * each member that could have been connected.
   */
  hold(onContact: (address: string) => void): void {
    this.#onContact = onContact;
    for (const { replica } of this.#transport.peers()) this.#transport.disconnect(replica);
  }

  /** Ends `hold`, and connects at once. `addresses` are those of this host. */
  release(addresses: ReadonlySet<Ip>): void {
    if (!this.isHeld) return;
    this.#onContact = null;
    this.readdress(addresses);
  }

  /** The peers that are reached over TCP only, because UDP to them is blocked. */
  udpBlocked(): readonly { readonly name: string; readonly port: number }[] {
    return this.#replica
      .peers()
      .flatMap(({ replica, datagrams, endpoint }) =>
        datagrams === 'blocked' && endpoint !== null
          ? [{ name: this.#replica.nameOf(replica), port: endpoint.port }]
          : [],
      );
  }

  /** Calls the listeners of `onChange`. Called by the transport when a session opens or closes. */
  notify(peer: ReplicaId): void {
    for (const listener of this.#listeners) listener(peer);
  }

  /**
   * Closes the sessions between former learners that run through the container network. After a promotion
   * such a session carries Raft, which must not run through the network that depends on it.
   */
  #leaveTunnel(): void {
    for (const peer of this.#directory.learnerPeers) {
      if (this.#directory.isFellowLearner(peer)) continue;
      const isInTunnel =
        this.with(peer)?.localAddress === tunnelAddress(this.#replica.state, this.#replica.id);
      if (isInTunnel) this.#transport.disconnect(peer);
    }
  }
}
