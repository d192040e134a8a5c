/**
 * This host's replica of the cluster: the Raft node, its transport and the state machine, bound together.
 * Reads are local and need no quorum; writes go through `propose`.
 */

import {
  type Endpoint,
  HistoryConflictError,
  isLarge,
  type NodeCounters,
  type PeerStatus,
  PeerTransport,
  RaftNode,
  type RaftStatus,
  type RaftStorage,
  type RaftSummary,
  type ReplicaId,
  TransportError,
} from '../../../raft/index.ts';
import type { NodeRef } from '../../api/status.ts';
import { LEARNER_TIMEOUT_MS } from '../../config/limits.ts';
import { untilAborted } from '../../lib/async/deadline.ts';
import { TsflannelError, type UserError } from '../../lib/errors.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { pingOnce } from '../../linux/icmp/ping.ts';
import { EphemeralHosts } from '../absence/ephemeral-hosts.ts';
import { RollCall } from '../absence/roll-call.ts';
import { SlotRecords } from '../absence/slot-records.ts';
import { Credentials, type ShownCertificates } from '../certificates/credentials.ts';
import type { Identity } from '../certificates/identity.ts';
import type { KnownMember } from '../cluster-file.ts';
import { askLeader, Leadership } from '../leader/leader.ts';
import { MemberLevels } from '../leader/member-levels.ts';
import { DiskFaults } from '../peers/disk-faults.ts';
import { refOf, toKnownMember, votersOf } from '../peers/known-members.ts';
import { PeerDirectory } from '../peers/peer-directory.ts';
import { PresenceServer } from '../peers/presence.ts';
import { Sessions } from '../peers/sessions.ts';
import { type AnswerOf, encodeRpc, parseRpcAnswer, type RpcAnswer, type RpcRequest } from '../rpc/rpc.ts';
import { AppliedCommands } from '../state/applied-commands.ts';
import type { CommandResult, Proposal } from '../state/command.ts';
import type { ClusterTime } from '../state/leases/lease.ts';
import { type ClusterState, isRetired } from '../state/state.ts';
import { ClusterStateMachine } from '../state/state-machine.ts';
import { ClusterClock } from '../time/cluster-clock.ts';
import { type ClockReading, NO_READING } from '../time/downtime.ts';
import { Trust } from '../trust/trust.ts';
import { AncestryCheck } from './ancestry-check.ts';
import { type AppliedCommandsStore, beforeEachSnapshot } from './applied-commands-file.ts';
import { type Halt, haltText, parseHalt } from './halt.ts';
import { haltedVoterError, missingVotersError, portError } from './replica-errors.ts';
import {
  type HistoryServer,
  type HostViewer,
  type ListServer,
  RpcServer,
  type RpcServerOptions,
} from './rpc-server.ts';
import { checkSnapshots } from './snapshot-check.ts';
import { watchForStalls } from './stall-watch.ts';

export interface ReplicaOptions extends RpcServerOptions {
  readonly identity: Identity;
  readonly caKey: string | null;
  readonly storage: RaftStorage;
  readonly bind: Endpoint;
  /** The address from which to connect to an endpoint; undefined leaves the choice to the kernel. */
  readonly sourceFor?: (endpoint: Endpoint) => Ip | undefined;
  /** Returns the cluster time according to this host's disk. Without it the clock starts from the log. */
  readonly loadClock?: () => Promise<ClockReading>;
  /** Stores the list of applied commands across restarts. Without it the list begins at the last snapshot. */
  readonly appliedCommandsStore?: AppliedCommandsStore;
  /** More addresses and DNS names to try for every peer, because recorded ones may have changed. */
  readonly contacts?: readonly Endpoint[];
  /** Whether the replica starts without sessions, as after `Sessions.hold`. */
  readonly isHeld?: boolean;
  /** Starts the replica as after `halt` with this reason. */
  readonly halted?: Halt;
  /**
   * A halted replica that still listens on the port. It is closed as late as possible, and only if the
   * storage loads.
   */
  readonly predecessor?: Replica | null;
  /** Sends one ping, to test whether another host's subnet is still reachable. */
  readonly pingOnce?: typeof pingOnce;
  /**
   * Called when the replica has stopped permanently, and no longer votes or acknowledges log entries.
   * `replica` is undefined during the start. A leader with another history only sets `conflictWith`.
   */
  readonly onFatal: (error: Error, replica: Replica | undefined) => void;
}

/**
 * Raft's options for hundreds of hosts, nearly all of them learners. The log is kept short: applying a
 * command takes time in proportion to the number of hosts, so a host that starts reads a snapshot much faster
 * than it replays the joins.
 */
export const MANY_HOSTS = {
  snapshots: { entries: 100, logRatio: 0.1 },
  options: {
    trailingEntries: 100,
    batchesForLearners: true,
    manyLearnersHeartbeatMs: 3_000,
    learnerTimeoutMs: LEARNER_TIMEOUT_MS,
  },
} as const;

/**
 * A reference to the replica for the transport and the Raft node, which call it but are created before it. It
 * is empty until the replica exists.
 */
interface ReplicaRef {
  replica?: Replica;
}

export class Replica implements AsyncDisposable {
  readonly id: ReplicaId;
  readonly identity: Identity;
  readonly credentials: Credentials;
  readonly clock: ClusterClock;
  /** Serves requests while this replica leads. */
  readonly leadership: Leadership;
  readonly levels: MemberLevels;
  readonly presence: PresenceServer;
  readonly diskFaults: DiskFaults = new DiskFaults(this);
  readonly rollCall: RollCall;
  readonly slotRecords: SlotRecords;
  readonly ephemeralHosts: EphemeralHosts;
  readonly trust: Trust;
  readonly directory: PeerDirectory;
  readonly sessions: Sessions;
  /** The leader that has contradicted a committed entry, and so has halted this replica. */
  conflictWith: ReplicaId | null = null;
  /** Returns advice on how to regain a quorum, for the `noQuorum` error; null if there is no specific advice. */
  quorumAdvice: () => string | null = () => null;
  readonly #options: ReplicaOptions;
  readonly #machine: ClusterStateMachine;
  readonly #transport: PeerTransport;
  readonly #node: RaftNode<CommandResult>;
  readonly #server: RpcServer;
  readonly #listeners = new Set<() => void>();
  /** The last member that has refused a session because it has no record of this replica. */
  #disownedBy: ReplicaId | null = null;
  /** When this replica lost its leader, or started without one; null while it knows a leader. */
  #leaderLostAtMs: number | null = performance.now();
  /** Set once Raft and the storage are being closed. */
  #stoppingRaft: Promise<void> | null = null;
  #closing: Promise<void> | null = null;

  /**
   * Starts the replica. Rejects with StorageDamagedError for a damaged database, TsflannelError if the port
   * is taken.
   */
  static async start({ predecessor, ...options }: ReplicaOptions): Promise<Replica> {
    const machine = new ClusterStateMachine(new AppliedCommands(await options.appliedCommandsStore?.load()));
    const credentials = new Credentials(options.identity, options.membership, options.caKey);

    const ref: ReplicaRef = {};
    const transport = Replica.#createTransport(ref, options, credentials, machine);
    const node = await Replica.#startNode(ref, options, transport, machine);
    const reading = (await options.loadClock?.()) ?? NO_READING;
    const replica = new Replica(options, credentials, machine, transport, node, reading);
    ref.replica = replica;

    try {
      await predecessor?.close();
      if (options.halted !== undefined) await replica.halt(options.halted);
      await transport.listen();
    } catch (error) {
      await replica.close();
      throw portError(options.bind, error);
    }

    const changed = replica.#changed.bind(replica);
    node.onTransition(changed);
    node.onApplied(changed);
    changed();
    return replica;
  }

  static #createTransport(
    ref: ReplicaRef,
    options: ReplicaOptions,
    credentials: Credentials,
    machine: ClusterStateMachine,
  ): PeerTransport {
    return new PeerTransport({
      self: options.membership.replicaId,
      context: Buffer.from(`${options.membership.clusterId}/${options.membership.epoch}`),
      bind: options.bind,
      sourceFor: options.sourceFor,
      tls: credentials.tls,

      // Where and when to connect.
      endpointsOf: (peer) => ref.replica?.directory.endpointsOf(peer) ?? [],
      connectsByItself: (peer) =>
        ref.replica?.raft.configuration.learners.includes(peer) === true &&
        !ref.replica.directory.isFellowLearner(peer),
      hasManyPeers: () => ref.replica !== undefined && isLarge(ref.replica.raft.configuration),
      waitsItsTurn: (peer) => ref.replica?.directory.waitsItsTurn(peer) === true,
      prefersSession: (peer) => ref.replica?.directory.prefersSession(peer) === true,

      // Which peers' messages are trusted, and the handlers for sessions and refusals.
      heeds: (peer, _, content) =>
        content !== undefined && ref.replica?.trust.messageCounts(peer, content) === true,
      onDisowned: (by) => {
        if (ref.replica !== undefined) ref.replica.#disowned(by);
      },
      onPeerRolledBack: (peer) => void ref.replica?.diskFaults.noteRefusal(peer),
      onSession: (peer) => {
        ref.replica?.trust.noteSession(peer);
        ref.replica?.diskFaults.noteSession(peer);
        ref.replica?.sessions.notify(peer);
      },
      onSessionEnd: (peer) => ref.replica?.sessions.notify(peer),

      // Who may connect, and their requests.
      authenticate: (certificate, claimed) => credentials.isReplica(certificate, claimed, machine.state),
      mayConnect: (_, address) => ref.replica?.sessions.mayConnect(address) ?? false,
      onRequest: async (caller, payload) => {
        if (ref.replica === undefined) throw new Error('not started yet');
        return await ref.replica.#server.answer(caller, payload);
      },
      log: (event, fields) => options.log.debug(event, 'Transport.', fields),
    });
  }

  static #startNode(
    ref: ReplicaRef,
    options: ReplicaOptions,
    transport: PeerTransport,
    machine: ClusterStateMachine,
  ): Promise<RaftNode<CommandResult>> {
    const storage = watchForStalls(options.storage, (isStalled) => {
      if (ref.replica !== undefined) ref.replica.#stalled(isStalled);
    });

    return RaftNode.start<CommandResult>({
      id: options.membership.replicaId,
      storage: beforeEachSnapshot(storage, async () => {
        // Only a leader is asked for its applied commands, so a learner saves none.
        if (ref.replica?.isVoter() !== false)
          await options.appliedCommandsStore?.save(machine.appliedCommands.stamps);
      }),
      transport,
      stateMachine: machine,
      ...MANY_HOSTS,
      onFatal: (error) => {
        if (error instanceof HistoryConflictError && ref.replica !== undefined)
          ref.replica.#haltForConflict(error);
        else if (options.halted === undefined) options.onFatal(error, ref.replica);
      },
    });
  }

  private constructor(
    options: ReplicaOptions,
    credentials: Credentials,
    machine: ClusterStateMachine,
    transport: PeerTransport,
    node: RaftNode<CommandResult>,
    reading: ClockReading,
  ) {
    this.id = options.membership.replicaId;
    this.identity = options.identity;
    this.#options = options;
    this.credentials = credentials;
    this.#machine = machine;
    this.#transport = transport;
    this.#node = node;

    const { known } = options.membership;
    const { contacts = [], isHeld = false, log } = options;
    this.trust = new Trust(this, {
      known: known.map(({ replicaId }) => replicaId),
      endpointsOf: (peer) => this.#proofEndpointsOf(peer),
      log,
    });
    this.directory = new PeerDirectory(this, { known, contacts, onFound: () => this.#changed(), log });
    this.sessions = new Sessions(this, { transport, directory: this.directory, known, isHeld });

    this.clock = new ClusterClock(this, reading, log);
    this.levels = new MemberLevels(this, options.membership.levels);
    this.leadership = new Leadership(node, this, log);
    this.presence = new PresenceServer(this, options.pingOnce ?? pingOnce, log);
    this.rollCall = new RollCall(this, options.pingOnce ?? pingOnce);
    this.slotRecords = new SlotRecords(options.membership.slots);
    this.ephemeralHosts = new EphemeralHosts(this, log);

    this.#server = new RpcServer(this, options);
    this.sessions.onChange((peer) => void this.levels.probe(peer));

    // Two checks keep a leader that has lost committed changes from overwriting this replica's state.
    const ancestry = new AncestryCheck(this, {
      deliver: transport.onMessage,
      halt: (conflict) => this.#haltForConflict(conflict),
    });
    transport.onMessage = (message) => ancestry.receive(message);
    checkSnapshots(this.id, node, machine, (leader) => ancestry.isConfirmedBy(leader));
  }

  /** The replicated state; null until the bootstrap entry or a snapshot has arrived. */
  get state(): ClusterState | null {
    return this.#machine.state;
  }

  get appliedCommands(): AppliedCommands {
    return this.#machine.appliedCommands;
  }

  get clusterTime(): ClusterTime {
    return this.clock.reading.time;
  }

  /**
   * The role, term and log position of the Raft node. While it is halted, a replica neither leads nor knows a
   * leader.
   */
  get raft(): RaftSummary {
    const summary = this.#node.summary();
    if (this.halted === null) return summary;
    return { ...summary, role: summary.role === 'learner' ? 'learner' : 'follower', leader: null };
  }

  /** How far each peer has followed the log; empty unless this replica leads. */
  progress(): RaftStatus['progress'] {
    return this.halted === null ? this.#node.status().progress : new Map();
  }

  /**
   * True if the log lists a replica, by default this one, as a voter, even if it is unable to vote. Whether
   * this host trusts a peer as a voter is decided by `trust.countsAsVoter`.
   */
  isVoter(replica: ReplicaId = this.id): boolean {
    return this.raft.configuration.voters.includes(replica);
  }

  get isOnlyVoter(): boolean {
    const voters = this.#voters();
    return voters.length === 1 && voters[0] === this.id;
  }

  /** Why this replica takes no part in Raft, after `halt` or while a write hangs; otherwise null. */
  get halted(): Halt | null {
    return this.haltOf(this.id);
  }

  /** Why a replica takes no part in Raft; null if it does, or if it is not connected. */
  haltOf(replica: ReplicaId): Halt | null {
    return parseHalt(this.#transport.haltOf(replica));
  }

  /** Stops Raft permanently and closes the storage. Sessions and the last state stay until `close`. */
  async halt(reason: Halt): Promise<void> {
    this.#setHalted(reason);
    // On a failed disk even closing may fail, which must not prevent the recovery.
    this.#stoppingRaft ??= this.#stopRaft().catch(() => undefined);
    await this.#stoppingRaft;
  }

  /** The counters of the Raft node since the replica started. */
  get counters(): NodeCounters {
    return this.#node.counters;
  }

  get traffic(): PeerTransport['traffic'] {
    return this.#transport.traffic;
  }

  /**
   * Calls `listener` whenever the state, the role, the leader, the configuration, `halted` or `removedBy`
   * may have changed. Returns a function that removes the listener.
   */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /**
   * Calls `find` now and after each change, and resolves with its first defined value; undefined if the
   * signal aborts first.
   */
  async until<T>(find: () => T | undefined, signal: AbortSignal): Promise<T | undefined> {
    let stopListening: () => void = () => undefined;
    const found = new Promise<T>((resolve) => {
      const tryNow = (): void => {
        const value = find();
        if (value !== undefined) resolve(value);
      };
      stopListening = this.onChange(tryNow);
      tryNow();
    });

    const value = await untilAborted(found, signal);
    stopListening();
    return value;
  }

  /** The peers of this replica, connected or not, and when the last message from each arrived. */
  peers(): readonly PeerStatus[] {
    return this.#transport.peers().filter(({ replica }) => !this.directory.isFellowLearner(replica));
  }

  /** The entry of `peers` for one replica, in constant time. */
  peer(replica: ReplicaId): PeerStatus | undefined {
    return this.directory.isFellowLearner(replica) ? undefined : this.#transport.peer(replica);
  }

  /** True if the member has a session with this host, whether or not its disk works. */
  reachesAgent(replica: ReplicaId): boolean {
    return this.sessions.with(replica) !== null;
  }

  /**
   * Gets a command into the log, from any replica. Resolves with the state machine's result, which may be a
   * refusal. Throws TsflannelError when the leader refuses to propose the command, or the signal aborts (exit
   * 4).
   */
  async propose(proposal: Proposal, signal: AbortSignal): Promise<AnswerOf<'applied'>> {
    return await askLeader(this, { method: 'propose', command: proposal }, 'applied', signal);
  }

  /** Resolves when the local state shows every write that was acknowledged, anywhere, before the call. */
  async readBarrier(signal: AbortSignal): Promise<void> {
    const { index } = await askLeader(this, { method: 'read-index' }, 'read-index', signal);
    const applied = await this.until(() => (this.raft.applied >= index ? index : undefined), signal);
    if (applied === undefined) throw new TsflannelError(this.noQuorum());
  }

  /**
   * Transfers leadership to `target` or, if that is null, to the most up-to-date voter. Resolves with the new
   * leader.
   */
  async transferLeadership(target: ReplicaId | null, signal: AbortSignal): Promise<ReplicaId> {
    const request = { method: 'transfer-leadership', target } as const;
    return (await askLeader(this, request, 'transferred', signal)).leader;
  }

  /** Sends a request to another member. Undefined if that member cannot be asked now. */
  async ask(to: ReplicaId, request: RpcRequest, signal: AbortSignal): Promise<RpcAnswer | undefined> {
    if (!this.reachesAgent(to) && this.directory.isFellowLearner(to)) return undefined;
    try {
      return parseRpcAnswer(await this.#transport.request(to, encodeRpc(request), { signal }));
    } catch (error) {
      if (!(error instanceof TransportError)) throw error;
      return undefined;
    }
  }

  /**
   * Records that `init` has probed the hosts in `--peers` once and continues. From now on this host answers
   * probes with the state `founding`.
   */
  decideFounding(): void {
    this.#server.foundingRound = 'founding';
  }

  /** Sets the function that answers members' queries about this host. */
  set hostViewer(viewer: HostViewer) {
    this.#server.hostViewer = viewer;
  }

  set listServer(server: ListServer) {
    this.#server.listServer = server;
  }

  set historyServer(server: HistoryServer | null) {
    this.#server.historyServer = server;
  }

  /** Presents these certificates on new connections. Open sessions are not affected. */
  show(certificates: ShownCertificates): void {
    this.credentials.shown = certificates;
    this.#transport.setTls(this.credentials.tls);
  }

  /** Who says that this host was removed: "the log", or a member's name. Null while this host is a member. */
  get removedBy(): string | null {
    const { state } = this;
    if (state !== null && isRetired(state, this.id)) return 'the log';
    // Ignore the refusal of a member that has connected since: it had merely not applied this replica's record yet.
    if (this.#disownedBy === null || this.reachesAgent(this.#disownedBy)) return null;
    return this.trust.hasOutdatedCa(this.#disownedBy) ? null : this.nameOf(this.#disownedBy);
  }

  /** The cluster and the epoch that this replica belongs to. */
  get epochId(): { readonly clusterId: string; readonly epoch: number } {
    const { clusterId, epoch } = this.#options.membership;
    return { clusterId, epoch };
  }

  /** Ids and addresses of the voters, for joiners and for the next start of this host. */
  knownVoters(): readonly KnownMember[] {
    const { state } = this;
    if (state === null) return this.#options.membership.known;
    return this.#voters().flatMap((voter) => toKnownMember(voter, state) ?? []);
  }

  /** Voters that this replica has no contact with, or that cannot write. */
  missingVoters(): readonly NodeRef[] {
    return this.#voters()
      .filter((voter) => voter !== this.id && !this.isConnectedAndWritable(voter))
      .map((voter) => refOf(voter, this.state, this.#options.membership.known));
  }

  /** The name of a replica for messages; its address or id if this host has no record of it. */
  nameOf(replica: ReplicaId): string {
    return refOf(replica, this.state, this.#options.membership.known).name;
  }

  /** True if the replica is connected and can write, so that it can vote. Compare `reachesAgent`. */
  isConnectedAndWritable(replica: ReplicaId): boolean {
    return this.reachesAgent(replica) && this.haltOf(replica) === null;
  }

  /** Time since this replica last followed a leader; 0 while it does. */
  staleMs(): number {
    return this.#leaderLostAtMs === null ? 0 : Math.round(performance.now() - this.#leaderLostAtMs);
  }

  /** The refusal for a change that needs a quorum. It names the missing voters. */
  noQuorum(): UserError {
    for (const voter of this.#voters()) {
      const halt = this.haltOf(voter);
      if (halt !== null) return haltedVoterError(this.nameOf(voter), halt);
    }

    return missingVotersError(
      this.missingVoters().map(({ name }) => name),
      this.quorumAdvice(),
    );
  }

  /** Stops the replica, and closes its sessions and its storage. Idempotent. */
  close(): Promise<void> {
    this.#closing ??= this.#shutDown();
    return this.#closing;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  async #shutDown(): Promise<void> {
    this.sessions.close();
    this.trust.close();
    await this.directory[Symbol.asyncDispose]();
    await this.#node.close();
    await this.#transport.close();

    this.#stoppingRaft ??= this.#stopRaft();
    await this.#stoppingRaft;
  }

  async #stopRaft(): Promise<void> {
    await this.#node.close();
    await this.#options.storage.close();
  }

  #haltForConflict(err: HistoryConflictError): void {
    this.conflictWith = err.leader;
    this.#options.log.error('replica-failed', `The Raft replica of this host has stopped: ${err.message}.`, {
      err,
    });
    void this.halt({ kind: 'diverged' });
  }

  /**
   * Halts the replica while writes to its disk hang, and resumes it afterwards. To Raft a stall is a
   * partition, so nothing needs repair.
   */
  #stalled(isStalled: boolean): void {
    if (this.#stoppingRaft !== null) return;
    const { log } = this.#options;
    if (isStalled) log.error('disk-stalled', 'Writes to the data directory hang. This host does not vote.');
    else log.info('disk-recovered', 'Writes to the data directory complete again.');
    this.#setHalted(isStalled ? { kind: 'stalled' } : null);
  }

  #setHalted(reason: Halt | null): void {
    const text = reason === null ? undefined : haltText(reason);
    if (text === this.#transport.haltOf(this.id) || this.#closing !== null) return;
    this.#transport.setHalted(text);
    // Before `listen`, announcing the change would start to dial peers.
    if (this.#transport.port !== 0) this.#changed();
  }

  #changed(): void {
    if (this.raft.leader === null) this.#leaderLostAtMs ??= performance.now();
    else this.#leaderLostAtMs = null;

    this.clock.observeLog();
    this.trust.update();
    this.directory.leaderSearch.update();
    this.sessions.update();

    for (const listener of this.#listeners) listener();
  }

  /** Records that the member `by` has refused this replica as unknown, so this host was removed. */
  #disowned(by: ReplicaId): void {
    if (this.removedBy !== null) return;

    this.#disownedBy = by;
    this.#options.log.error(
      'removed',
      `This host was removed from the cluster (reported by ${this.nameOf(by)}).`,
    );
    for (const listener of this.#listeners) listener();
  }

  /**
   * Where to ask a peer for its proof of the CA key. A peer that has joined while this host was off has no
   * record here, so the address of its session is tried too.
   */
  #proofEndpointsOf(peer: ReplicaId): readonly Endpoint[] {
    const known = this.directory.endpointsOf(peer);
    const seen = this.#transport.addressOf(peer);
    return seen === null || known.some(({ host }) => host === seen.host) ? known : [...known, seen];
  }

  #voters(): readonly ReplicaId[] {
    return votersOf(this.raft.configuration, this.#options.membership.known);
  }
}
