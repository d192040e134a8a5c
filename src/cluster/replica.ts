/**
 * This host's replica of the cluster: the Raft node, its transport and the subnet state machine, bound together. Reads
 * are local and need no quorum; writes go through `propose`. Knows nothing of the kernel.
 *
 * Copes with a peer whose record has not arrived here yet (its certificate vouches for it), a removed peer that still
 * connects (its replica id is retired), and a new voter that does not have the CA key yet.
 */
import type { Endpoint, NodeCounters, RaftStatus, RaftStorage, ReplicaId } from '../../raft/index.ts';
import { PeerTransport, RaftNode, TransportError } from '../../raft/index.ts';
import { deadline, untilAborted } from '../deadline.ts';
import { EXIT, refuse, TsflannelError } from '../errors.ts';
import type { Ip } from '../net/ip.ts';
import type { Log } from '../observe/log.ts';
import type { NodeRef } from '../observe/status.ts';
import { clusterTimeAt, observeStamp, type TimeAnchor } from '../state/cluster-time.ts';
import { FEATURE_LEVEL, type Proposal } from '../state/command.ts';
import type { CommandResult } from '../state/command-result.ts';
import { type ClusterTime, toClusterTime } from '../state/lease.ts';
import { type ClusterState, isRetired, memberByReplica } from '../state/state.ts';
import { ClusterStateMachine } from '../state/state-machine.ts';
import type { KnownMember, Membership } from './cluster-file.ts';
import { Credentials, type ShownCertificates } from './credentials.ts';
import type { Identity } from './identity.ts';
import { type Asker, askLeader, hasApplied, Leadership } from './leader.ts';
import { AddressSearch } from './member-addresses.ts';
import { type AppliedAnswer, encodeRpc, parseRpcAnswer, type RpcAnswer, type RpcRequest } from './rpc.ts';
import { type HostViewer, RpcServer } from './rpc-server.ts';

export interface ReplicaOptions {
  readonly identity: Identity;
  readonly membership: Membership;
  readonly caKey: string | null;
  readonly storage: RaftStorage;
  readonly bind: Endpoint;
  /** The address that this host announces. */
  readonly address: Ip;
  /** The hosts that `init` names, while this host founds a cluster; else null. */
  readonly founding: readonly Ip[] | null;
  /** More addresses to try for every peer, because recorded ones may have changed. */
  readonly contacts?: readonly Endpoint[];
  readonly log: Log;
  /** Called when the replica has stopped for good: it neither votes nor acknowledges any more. */
  readonly onFatal: (error: Error) => void;
}

/** Time for which sessions with former peers stay open, so that a host that leaves gets the answer to its request. */
const FAREWELL_MS = 500;
/** Time for a member to say which feature level it knows. */
const LEVEL_TIMEOUT_MS = 1_000;
/**
 * Options that keep the log short. A command takes time in proportion to the number of hosts, so with hundreds a host
 * that joins or starts reads a snapshot much sooner than it replays their joins.
 */
const SHORT_LOG = { snapshots: { entries: 100, logRatio: 0.1 }, options: { trailingEntries: 100 } } as const;

export class Replica implements AsyncDisposable {
  readonly id: ReplicaId;
  readonly identity: Identity;
  readonly credentials: Credentials;
  /** Serves requests while this replica leads. */
  readonly leadership: Leadership;
  readonly #options: ReplicaOptions;
  readonly #machine: ClusterStateMachine;
  readonly #transport: PeerTransport;
  readonly #node: RaftNode<CommandResult>;
  readonly #asker: Asker;
  readonly #server: RpcServer;
  readonly #addressSearch: AddressSearch;
  readonly #listeners = new Set<() => void>();
  #farewell: NodeJS.Timeout | null = null;
  /** Peers with which sessions may be open. Those that are not wanted any more are cut after the farewell. */
  #connected: readonly ReplicaId[] = [];
  /** The member that said last that it does not know this replica. */
  #disownedBy: ReplicaId | null = null;
  #anchor: TimeAnchor;
  /** When this replica last knew a leader. */
  #currentAtMs: number = performance.now();

  /** Starts the replica. Rejects with StorageDamagedError for an untrusted disk, TsflannelError if the port is taken. */
  static async start(options: ReplicaOptions): Promise<Replica> {
    const machine = new ClusterStateMachine();
    const credentials = new Credentials(options.identity, options.membership, options.caKey);
    const box: { replica?: Replica } = {};
    const transport = new PeerTransport({
      self: options.membership.replicaId,
      context: Buffer.from(`${options.membership.clusterId}/${options.membership.epoch}`),
      bind: options.bind,
      tls: credentials.tls,
      endpointsOf: (replica) => box.replica?.endpointsOf(replica) ?? [],
      onDisowned: (by) => box.replica?.disowned(by),
      authenticate: (certificate, claimed) => credentials.isReplica(certificate, claimed, machine.state),
      onRequest: async (caller, payload) => {
        if (box.replica === undefined) throw new Error('not started yet');
        return await box.replica.#server.answer(caller, payload);
      },
      log: (event, fields) => options.log.debug(event, 'Transport.', fields),
    });
    const node = await RaftNode.start<CommandResult>({
      id: options.membership.replicaId,
      storage: options.storage,
      transport,
      stateMachine: machine,
      ...SHORT_LOG,
      onFatal: options.onFatal,
    });
    const replica = new Replica(options, credentials, machine, transport, node);
    box.replica = replica;
    try {
      await transport.listen();
    } catch (error) {
      await replica.close();
      throw portRefusal(options.bind, error);
    }
    replica.#follow();
    return replica;
  }

  private constructor(
    options: ReplicaOptions,
    credentials: Credentials,
    machine: ClusterStateMachine,
    transport: PeerTransport,
    node: RaftNode<CommandResult>,
  ) {
    this.id = options.membership.replicaId;
    this.identity = options.identity;
    this.#options = options;
    this.credentials = credentials;
    this.#machine = machine;
    this.#transport = transport;
    this.#node = node;
    this.leadership = new Leadership({
      node,
      state: () => this.state,
      now: () => this.clusterTime,
      isConnected: (replica) => this.hears(replica),
      nameOf: (replica) => this.#refOf(replica).name,
      levelOf: (replica) => this.#levelOf(replica),
      log: options.log,
    });
    this.#asker = {
      id: this.id,
      leader: () => this.raft.leader,
      serve: (request) => this.leadership.serve(request),
      ask: (to, request, signal) => this.ask(to, request, signal),
      noQuorum: () => new TsflannelError(this.noQuorum()),
    };
    this.#server = new RpcServer({ ...options, replica: this });
    this.#addressSearch = new AddressSearch(this, options.log);
    this.#anchor = { time: machine.state?.time ?? toClusterTime(0), monotonicMs: performance.now() };
  }

  /** The replicated state; null until the bootstrap entry or a snapshot has arrived. */
  get state(): ClusterState | null {
    return this.#machine.state;
  }

  get clusterTime(): ClusterTime {
    return clusterTimeAt(this.#anchor, performance.now());
  }

  get raft(): RaftStatus {
    return this.#node.status();
  }

  /** The counters of the Raft node since the replica started. */
  get counters(): NodeCounters {
    return this.#node.counters;
  }

  get traffic(): PeerTransport['traffic'] {
    return this.#transport.traffic;
  }

  /**
   * Calls `listener` whenever the state, the role, the leader, the configuration or `removedBy` may have changed. Returns
   * a function that removes the listener.
   */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Resolves with what `look` finds as soon as it finds something; with undefined when the signal aborts first. */
  async until<T>(look: () => T | undefined, signal: AbortSignal): Promise<T | undefined> {
    let stopListening: () => void = () => undefined;
    const found = new Promise<T>((resolve) => {
      const tryNow = (): void => {
        const value = look();
        if (value !== undefined) resolve(value);
      };
      stopListening = this.onChange(tryNow);
      tryNow();
    });
    const value = await untilAborted(found, signal);
    stopListening();
    return value;
  }

  /** The peers of this replica, connected or not, and when each was heard last. */
  peers(): ReturnType<PeerTransport['peers']> {
    return this.#transport.peers();
  }

  /** To be called when the addresses of this host have changed: sessions from the old ones are made anew. */
  readdress(addresses: ReadonlySet<Ip>): void {
    this.#transport.readdress(addresses);
  }

  /**
   * Gets a command into the log, from any replica. Resolves with what the state machine says, which may be a refusal.
   * Throws TsflannelError when the leader refuses to propose it, or the signal aborts (exit 4).
   */
  async propose(proposal: Proposal, signal: AbortSignal): Promise<AppliedAnswer> {
    return await askLeader(this.#asker, { method: 'propose', command: proposal }, 'applied', signal);
  }

  /** Resolves when the local state shows every write that was acknowledged, anywhere, before the call. */
  async readBarrier(signal: AbortSignal): Promise<void> {
    const { index } = await askLeader(this.#asker, { method: 'read-index' }, 'read-index', signal);
    if (!(await hasApplied(this.#node, index, signal))) throw new TsflannelError(this.noQuorum());
  }

  /** Lets another voter lead: `target`, or the one that has most of the log. Resolves with the new leader. */
  async transferLeadership(target: ReplicaId | null, signal: AbortSignal): Promise<ReplicaId> {
    const request = { method: 'transfer-leadership', target } as const;
    return (await askLeader(this.#asker, request, 'transferred', signal)).leader;
  }

  /** Sends a request to another member and returns its answer; undefined when the member cannot be asked now. */
  async ask(to: ReplicaId, request: RpcRequest, signal: AbortSignal): Promise<RpcAnswer | undefined> {
    try {
      return parseRpcAnswer(await this.#transport.request(to, encodeRpc(request), { signal }));
    } catch (error) {
      if (!(error instanceof TransportError)) throw error;
      return undefined;
    }
  }

  async #levelOf(replica: ReplicaId): Promise<number | null> {
    if (replica === this.id) return FEATURE_LEVEL;
    if (!this.hears(replica)) return null;
    const answer = await this.ask(replica, { method: 'probe' }, deadline(LEVEL_TIMEOUT_MS));
    return answer?.kind === 'probe' ? answer.featureLevel : null;
  }

  /** Tells hosts that ask from now on that `init` has asked its named peers and goes on to found the cluster. */
  decideFounding(): void {
    this.#server.foundingRound = 'founding';
  }

  /** Lets members ask how this host treats a packet. */
  set hostViewer(viewer: HostViewer) {
    this.#server.hostViewer = viewer;
  }

  /** Shows these certificates on new connections. Open sessions go on as they are. */
  show(certificates: ShownCertificates): void {
    this.credentials.shown = certificates;
    this.#transport.setTls(this.credentials.tls);
  }

  /** Addresses at which a replica may be reached, the one on record first. */
  endpointsOf(replica: ReplicaId): readonly Endpoint[] {
    const { membership, contacts = [] } = this.#options;
    const member = this.state === null ? undefined : memberByReplica(this.state, replica);
    const known = membership.known.filter((one) => one.replicaId === replica).map(({ endpoint }) => endpoint);
    const recorded = member === undefined ? known : [{ host: member.address, port: member.port }];
    return [...recorded, ...this.#addressSearch.of(replica), ...contacts];
  }

  /** Names the source that says this host was removed: "the log", or another member. Null while this host is a member. */
  get removedBy(): string | null {
    const { state } = this;
    if (state !== null && isRetired(state, this.id)) return 'the log';
    // A member that talks to this replica again had only not received its record yet.
    if (this.#disownedBy === null || this.hears(this.#disownedBy)) return null;
    return this.#refOf(this.#disownedBy).name;
  }

  /** Voters that this replica has no contact with. */
  missingVoters(): readonly NodeRef[] {
    return this.#voters()
      .filter((voter) => voter !== this.id && !this.hears(voter))
      .map((voter) => this.#refOf(voter));
  }

  hears(replica: ReplicaId): boolean {
    return this.peers().some((peer) => peer.replica === replica && peer.connected);
  }

  /** Peers that are reached over TCP only. */
  udpBlocked(): readonly { readonly name: string; readonly port: number }[] {
    return this.peers().flatMap(({ replica, datagrams, endpoint }) =>
      datagrams === 'blocked' && endpoint !== null
        ? [{ name: this.#refOf(replica).name, port: endpoint.port }]
        : [],
    );
  }

  /** Time since this replica last followed a leader; 0 while it does. */
  staleMs(): number {
    const { leader } = this.raft;
    if (leader === null) return Math.round(performance.now() - this.#currentAtMs);
    return 0;
  }

  noQuorum(): ReturnType<typeof refuse> {
    const missing = this.missingVoters();
    const detail =
      missing.length === 0
        ? 'no leader is known'
        : `not heard: ${missing.map(({ name }) => name).join(', ')}`;
    return refuse(
      'no-quorum',
      EXIT.noQuorum,
      `The cluster has no quorum for a change (${detail}).`,
      'Bring the missing hosts back, or see "tsflannel recover --help" if they are lost for good; containers are not affected.',
    );
  }

  async close(): Promise<void> {
    if (this.#farewell !== null) clearTimeout(this.#farewell);
    await this.#addressSearch[Symbol.asyncDispose]();
    await this.#node.close();
    await this.#transport.close();
    await this.#options.storage.close();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  #follow(): void {
    this.#node.onTransition(() => this.#changed());
    this.#node.onApplied(() => this.#changed());
    this.#changed();
  }

  #changed(): void {
    const { state } = this;
    if (this.raft.leader !== null) this.#currentAtMs = performance.now();
    if (state !== null) this.#anchor = observeStamp(this.#anchor, state.time, performance.now());
    const wanted = this.#wantedPeers();
    this.#transport.setPeers([...new Set([...wanted, ...this.#connected])]);
    this.#farewell ??= setTimeout(() => this.#cutOthers(), FAREWELL_MS);
    for (const listener of this.#listeners) listener();
  }

  /** Records that a member refuses this replica because it has no record of it. */
  disowned(by: ReplicaId): void {
    if (this.removedBy !== null) return;
    this.#disownedBy = by;
    this.#options.log.error(
      'removed',
      `This host is no member of the cluster any more, says ${this.#refOf(by).name}.`,
    );
    for (const listener of this.#listeners) listener();
  }

  #cutOthers(): void {
    this.#farewell = null;
    this.#connected = this.#wantedPeers();
    this.#transport.setPeers(this.#connected);
    this.#transport.reauthenticate();
  }

  /**
   * The peers to connect to. Voters keep sessions with everybody, so that any of them can lead at once; learners with
   * voters only.
   */
  #wantedPeers(): readonly ReplicaId[] {
    const { role, configuration } = this.raft;
    const all = new Set([...this.#voters(), ...(role === 'learner' ? [] : configuration.learners)]);
    all.delete(this.id);
    return [...all];
  }

  /** The voters in force. Until the log has arrived, those named in the answer to this host's join. */
  #voters(): readonly ReplicaId[] {
    const { voters, outgoing } = this.raft.configuration;
    if (voters.length === 0) return this.#options.membership.known.map((known) => known.replicaId);
    return [...new Set([...voters, ...outgoing])];
  }

  #refOf(replica: ReplicaId): NodeRef {
    const member = this.state === null ? undefined : memberByReplica(this.state, replica);
    if (member !== undefined) return { id: member.nodeId, name: member.name };
    const known = this.#options.membership.known.find((one) => one.replicaId === replica);
    return { id: known?.nodeId ?? '', name: known?.endpoint.host ?? `replica ${replica}` };
  }

  /** Ids and addresses of the voters, for joiners and for the next start of this host. */
  knownVoters(): readonly KnownMember[] {
    const { state } = this;
    if (state === null) return this.#options.membership.known;
    return this.#voters().flatMap((voter) => {
      const member = memberByReplica(state, voter);
      if (member === undefined) return [];
      const endpoint = { host: member.address, port: member.port };
      return [{ replicaId: voter, nodeId: member.nodeId, endpoint }];
    });
  }
}

/** The refusal for a port that this host cannot listen on. */
function portRefusal(bind: Endpoint, cause: unknown): TsflannelError {
  const errno = cause instanceof Error ? cause.cause : undefined;
  const code = errno instanceof Error && 'code' in errno ? String(errno.code) : String(cause);
  const reason = code === 'EADDRINUSE' ? 'another program uses it' : code;
  return new TsflannelError(
    refuse(
      'port-unavailable',
      EXIT.failed,
      `Port ${bind.port} (UDP and TCP) cannot be opened: ${reason}.`,
      'Stop the other program, or give another --port.',
    ),
    { cause },
  );
}
