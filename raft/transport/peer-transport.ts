/**
 * The network of one replica: TLS sessions with its peers, encrypted datagrams whose keys come from these sessions, and
 * requests from members and anonymous callers. It does not interpret what it carries.
 *
 * The Acceptor and the Connector open streams. Each becomes a Session, and goes to the PeerLink of its replica.
 */

import type { X509Certificate } from 'node:crypto';
import { isIP } from 'node:net';
import type { Message } from '../core/messages.ts';
import type { ReplicaId } from '../core/types.ts';
import { ACCEPT_QUEUE_MAX, LOW_PRIORITY_TASKS_MAX, SETUP_MS } from '../limits.ts';
import { DecodeError } from '../storage/bytes.ts';
import type { DiskPosition, PeerPositions } from '../storage/storage.ts';
import { TICK_MS, untilTick } from '../tick.ts';
import { Acceptor, hashContext, type TlsIdentity, type TransportLog } from './acceptor.ts';
import { AnonymousSessions } from './anonymous.ts';
import { Connector } from './connector.ts';
import { DatagramKeys } from './datagram-keys.ts';
import type { RolledBackError } from './errors.ts';
import { encodeHalted, type Hello } from './frame.ts';
import { HandshakeQueue } from './handshake-queue.ts';
import { decodeMessage } from './message-codec.ts';
import { notAPeer, PeerLink, type PeerStatus } from './peer-link.ts';
import type { PeerTransportOptions } from './peer-transport-options.ts';
import { NO_POSITION, NOT_STARTED, SeenPositions } from './rollback-detection.ts';
import { SealedDatagrams } from './sealed-datagrams.ts';
import { Session } from './session.ts';
import type { FrameStream } from './stream.ts';
import { type Endpoint, Traffic, type Transport } from './transport.ts';
import { TurnQueue } from './turn-queue.ts';

/**
 * How many ports `listen` tries for port 0. Even if nine in ten UDP ports are in use, it fails less than once in
 * 10^11 times.
 */
const PORT_ATTEMPTS_MAX = 256;

export class PeerTransport implements Transport {
  onMessage: (message: Message) => void = () => undefined;
  onReachable: (peer: ReplicaId) => void = () => undefined;
  position: () => DiskPosition = () => NOT_STARTED;
  onSeen: (seen: PeerPositions) => void = () => undefined;
  onRolledBack: (error: RolledBackError) => void = () => undefined;
  /**
   * How long a session may receive nothing before it is replaced; SESSION_SILENCE_MS_MAX by default. Hosts whose NAT
   * router drops connections silently need less.
   */
  silenceMsMax: number | undefined;
  readonly #options: PeerTransportOptions;
  readonly #log: TransportLog;
  readonly #contextHash: Uint8Array;
  readonly #acceptor: Acceptor;
  readonly #connector: Connector;
  readonly #datagrams: SealedDatagrams;
  readonly #seen = new SeenPositions();
  readonly #streamTraffic = new Traffic();
  readonly #links = new Map<ReplicaId, PeerLink>();
  readonly #anonymous = new AnonymousSessions();
  readonly #turns = new TurnQueue();
  #housekeeping: NodeJS.Timeout | null = null;
  #port = 0;
  /** When the replica started; infinity before that. */
  #startedMs = Number.POSITIVE_INFINITY;
  #halted: string | undefined;
  #hasPeers = false;
  #hasWarned = false;
  #isClosed = false;

  constructor(options: PeerTransportOptions) {
    this.#options = options;
    this.#log = options.log ?? (() => undefined);
    this.#contextHash = hashContext(options.context);
    const queue = new HandshakeQueue(this.#turns);
    this.#connector = new Connector(options, {
      hello: () => this.#hello(),
      seen: this.#seen,
      queue,
      hasLowPriority: (replica) => this.#hasLowPriority(replica),
      authenticate: (certificate, claimed) => this.#authenticate(certificate, claimed),
      mayConnect: (replica, address) => this.#mayConnect(replica, address),
      open: (stream, replica, certificate, hello) => this.#adopt(stream, replica, certificate, hello, true),
      onRolledBack: (error) => this.onRolledBack(error),
      log: this.#log,
    });
    this.#acceptor = new Acceptor({
      hello: () => this.#hello(),
      seen: () => this.#seen.entries(),
      tls: options.tls,
      authenticate: (certificate, claimed) => this.#authenticate(certificate, claimed),
      mayConnect: (replica, address) => this.#mayConnect(replica, address),
      open: (stream, hello, certificate) => this.#accept(stream, hello, certificate),
      onPeerRolledBack: options.onPeerRolledBack,
      isPeerAddress: (address) => this.#isPeerAddress(address),
      queue,
      extraPlaces: () => (options.hasManyPeers?.() ? this.#links.size : 0),
      log: this.#log,
    });
    this.#datagrams = new SealedDatagrams({
      rekeyMs: options.rekeyMs,
      log: this.#log,
      onMessage: (sender, bytes) => this.#deliver(sender, bytes, 'datagram'),
      isSessionOnly: (peer) => this.#links.get(peer)?.isSessionOnly === true,
      writeSequence: () => this.#shownWriteSequence,
      onSeen: (peer, writeSequence) => this.#observe(peer, writeSequence),
    });
  }

  /**
   * Starts listening. Rejects with an error whose `cause` has the code of the operating system, for example EADDRINUSE.
   */
  async listen(): Promise<void> {
    const { host, port } = this.#options.bind;
    try {
      this.#port = await this.#bind(host, port);
    } catch (cause) {
      await this.close();
      const reason =
        isIP(host) === 0
          ? ': bind.host must be an IP address, such as 127.0.0.1 or 0.0.0.0, not a host name'
          : '';
      throw new Error(`cannot listen on port ${port} of ${host} for TCP and UDP${reason}`, { cause });
    }
    this.#connector.markStart();
    this.#planTick();
  }

  recall(seen: PeerPositions): void {
    for (const [peer, position] of seen) this.#seen.observe(peer, position);
    this.#startedMs = performance.now();
    setTimeout(() => {
      if (this.#port === 0 && !this.#isClosed) this.#warnOfMissing('listen');
    }, SETUP_MS).unref();
  }

  /** The port in use; 0 before `listen`. */
  get port(): number {
    return this.#port;
  }

  /** Keeps sessions with these replicas. A replica that is no longer listed loses its session and its keys. */
  setPeers(peers: readonly ReplicaId[]): void {
    this.#hasPeers = true;
    const wanted = new Set(peers.filter((peer) => peer !== this.#options.self));
    for (const link of [...this.#links.values()]) {
      if (wanted.has(link.replica)) continue;
      this.#forget(link);
      this.#seen.forget(link.replica);
    }
    for (const peer of wanted) this.#linkOf(peer).keepConnected();
  }

  /**
   * Halts this replica, as when its disk takes no writes, or resumes it with `undefined`. While it is halted, no Raft
   * message is sent or delivered, but requests still work, and peers see the reason (up to 64 ASCII characters).
   */
  setHalted(reason: string | undefined): void {
    if (reason === this.#halted) return;
    encodeHalted(reason); // throws now rather than in the next handshake
    this.#halted = reason;
    for (const link of this.#links.values()) link.sendHalted(reason);
  }

  /** Why a replica is halted; undefined if it runs or is not connected. */
  haltOf(replica: ReplicaId): string | undefined {
    return replica === this.#options.self ? this.#halted : this.#links.get(replica)?.session?.halted;
  }

  send(message: Message): void {
    if (!this.#isRunning) return;
    const link = this.#links.get(message.to);
    if (link !== undefined) this.#sendOn(link, message);
    else if (!this.#hasPeers && performance.now() >= this.#startedMs + SETUP_MS)
      this.#warnOfMissing('setPeers');
  }

  /**
   * Sends a request to a member and returns its answer. Connects first if there is no session. Rejects with a
   * TransportError; after `closed` and `timeout` the request may have been carried out.
   */
  async request(
    to: ReplicaId,
    payload: Uint8Array,
    options: { readonly signal?: AbortSignal } = {},
  ): Promise<Uint8Array> {
    const link = this.#links.get(to);
    if (link === undefined) throw notAPeer(to);
    const session = await link.connect(options.signal);
    return session.request(payload, options.signal);
  }

  /** Closes the session and drops the keys of a replica. The replica may connect again if `authenticate` accepts it. */
  disconnect(replica: ReplicaId): void {
    this.#links.get(replica)?.disconnect();
  }

  /**
   * Handles a change of this host's addresses. Closes the sessions whose local address is gone, because it could take
   * long to notice that they are dead, and connects without backoff to every peer without a session.
   */
  readdress(addresses: ReadonlySet<string>): void {
    for (const link of [...this.#links.values()]) link.readdress(addresses);
  }

  /**
   * Handles news that the network to a peer has failed or is back. Closes the session unless the peer responds within a
   * second, because TCP's backoff outlasts an outage by many seconds. Without a session, connects now.
   */
  checkSession(replica: ReplicaId): void {
    this.#links.get(replica)?.checkSession();
  }

  /** Disconnects every replica that `authenticate` no longer accepts. */
  reauthenticate(): void {
    for (const { replica, certificate } of [...this.#links.values()]) {
      if (certificate === null || this.#authenticate(certificate, replica)) continue;
      this.#log('session-revoked', { replica });
      this.disconnect(replica);
    }
  }

  /** Uses a new key or certificate for new sessions. Open sessions stay as they are. */
  setTls(tls: TlsIdentity): void {
    this.#connector.setTls(tls);
    this.#acceptor.setTls(tls);
  }

  /** Bytes sent and received, for members and anonymous callers together. */
  get traffic(): { readonly datagram: Readonly<Traffic>; readonly stream: Readonly<Traffic> } {
    return { datagram: this.#datagrams.traffic, stream: this.#streamTraffic };
  }

  /** When the current session with a replica opened (`performance.now`), and its local address; null if there is none. */
  sessionWith(replica: ReplicaId): { readonly openedMs: number; readonly localAddress: string } | null {
    const session = this.#links.get(replica)?.session;
    return session === undefined ? null : { openedMs: session.openedMs, localAddress: session.localAddress };
  }

  /**
   * The endpoint that a connected replica sends from, even if it is not a peer; null without a session. Until a
   * datagram has shown the port, it is assumed to equal this replica's port.
   */
  addressOf(replica: ReplicaId): Endpoint | null {
    const session = this.#links.get(replica)?.session;
    if (session === undefined) return null;
    return { host: session.remoteAddress, port: this.#datagrams.status(replica).address?.port ?? this.#port };
  }

  /** True if there is a session with `replica`, and this side has opened it. */
  hasDialled(replica: ReplicaId): boolean {
    return this.#links.get(replica)?.session?.dialled === true;
  }

  /** The replicas with which a session is open. */
  connectedReplicas(): ReplicaId[] {
    return [...this.#links.values()].filter((link) => link.session !== undefined).map((link) => link.replica);
  }

  peers(): PeerStatus[] {
    const nowMs = performance.now();
    return [...this.#links.values()].filter((link) => link.isPeer).map((link) => link.status(nowMs));
  }

  /** The entry of `peers` for one replica, in constant time. */
  peer(replica: ReplicaId): PeerStatus | undefined {
    const link = this.#links.get(replica);
    return link?.isPeer ? link.status(performance.now()) : undefined;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    if (this.#housekeeping !== null) clearTimeout(this.#housekeeping);
    for (const link of [...this.#links.values()]) this.#forget(link);
    this.#anonymous.close();
    await Promise.all([this.#acceptor.close(), this.#datagrams.close()]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  /** Binds TCP and UDP to one port. For port 0 the system chooses a free TCP port, which may be in use for UDP. */
  async #bind(host: string, port: number): Promise<number> {
    const backlog = this.#options.hasManyPeers?.() ? ACCEPT_QUEUE_MAX : undefined;
    for (let attempt = 1; ; attempt += 1) {
      const chosen = await this.#acceptor.listen(host, port, backlog);
      try {
        await this.#datagrams.bind(host, chosen);
        return chosen;
      } catch (error) {
        await this.#acceptor.close();
        const isInUse = error instanceof Error && 'code' in error && error.code === 'EADDRINUSE';
        if (port !== 0 || !isInUse || attempt === PORT_ATTEMPTS_MAX || this.#isClosed) throw error;
      }
    }
  }

  /**
   * Warns the developer that `listen` or `setPeers` was never called. The replica would otherwise wait silently for
   * ever.
   */
  #warnOfMissing(method: 'listen' | 'setPeers'): void {
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    const { self } = this.#options;
    const error = new Error(`replica ${self} cannot reach its peers: call ${method}() on its PeerTransport`);
    error.name = 'TransportSetupError';
    process.emitWarning(error);
  }

  get #isRunning(): boolean {
    return !this.#isClosed && this.#halted === undefined;
  }

  /**
   * The write sequence that is reported to peers; 0 while this replica is halted or closed. A failing disk
   * may show a write that it has not stored, so peers must not remember its position.
   */
  get #shownWriteSequence(): number {
    return this.#isRunning ? this.position().writeSequence : 0;
  }

  #hasLowPriority(replica: ReplicaId): boolean {
    return this.#options.hasManyPeers?.() === true && this.#options.connectsByItself?.(replica) === true;
  }

  #sendOn(link: PeerLink, message: Message): void {
    if (link.session === undefined || !this.#hasLowPriority(link.replica)) {
      link.send(message);
    } else if (this.#turns.length < LOW_PRIORITY_TASKS_MAX) {
      this.#turns.run(() => {
        if (this.#isRunning) link.send(message);
      });
    }
  }

  #deliver(sender: ReplicaId, bytes: Uint8Array, by: 'datagram' | 'session'): void {
    const message = decodeMessage(bytes);
    if (message.from !== sender || message.to !== this.#options.self)
      throw new DecodeError(`replica ${sender} sent a message from ${message.from} to ${message.to}`);
    const link = this.#links.get(sender);
    if (link && message.kind === 'heartbeat-request') link.getsDatagramHeartbeats = by === 'datagram';
    if (this.#isRunning && this.#options.heeds?.(sender, 'messages', message) !== false)
      this.onMessage(message);
  }

  /**
   * Calls the application's `authenticate` and treats an exception as a refusal, so that an unknown caller's
   * certificate cannot crash the process.
   */
  #authenticate(certificate: X509Certificate, claimed: ReplicaId): boolean {
    try {
      return this.#options.authenticate(certificate, claimed);
    } catch (error) {
      this.#log('authenticate-failed', { claimed, error });
      return false;
    }
  }

  /**
   * Records the write count that a peer reports for its disk. Replicas not named in `setPeers` are ignored: if this
   * replica was rolled back, it may assign such a replica's id again, and would then refuse the new host for its lower
   * count.
   */
  #observe(replica: ReplicaId, writeSequence: number): void {
    if (this.#links.get(replica)?.isPeer) this.#seen.observe(replica, { ...NO_POSITION, writeSequence });
  }

  #mayConnect(replica: ReplicaId, address: string): boolean {
    return this.#options.mayConnect?.(replica, address) ?? true;
  }

  #linkOf(replica: ReplicaId): PeerLink {
    const known = this.#links.get(replica);
    if (known !== undefined) return known;
    const link: PeerLink = new PeerLink(replica, {
      self: this.#options.self,
      connector: this.#connector,
      datagrams: this.#datagrams,
      endpoints: () => this.#options.endpointsOf(replica),
      prefersSession: () => this.#options.prefersSession?.(replica) === true,
      onReachable: () => {
        this.onReachable(replica);
        this.#options.onSession?.(replica);
      },
      onLost: () => this.#options.onSessionEnd?.(replica),
      onUnused: () => this.#forget(link),
      log: this.#log,
    });
    this.#links.set(replica, link);
    return link;
  }

  #forget(link: PeerLink): void {
    link.close();
    this.#links.delete(link.replica);
  }

  #hello(): Hello {
    return {
      replica: this.#options.self,
      contextHash: this.#contextHash,
      position: this.position(),
      ...(this.#halted && { halted: this.#halted }),
    };
  }

  #accept(stream: FrameStream, hello: Hello, certificate: X509Certificate | null): void {
    const { replica } = hello;
    if (this.#isClosed) stream.destroy(null);
    else if (replica === null || certificate === null)
      this.#anonymous.add(stream, () => this.#newSession(stream, null, certificate, false));
    else this.#adopt(stream, replica, certificate, hello, false);
  }

  #newSession(
    stream: FrameStream,
    replica: ReplicaId | null,
    certificate: X509Certificate | null,
    dialled: boolean,
  ): Session {
    stream.traffic = this.#streamTraffic;
    return new Session(stream, {
      replica,
      certificate,
      dialled,
      onMessage: (bytes) => {
        if (replica !== null) this.#deliver(replica, bytes, 'session');
      },
      writeSequence: () => this.#shownWriteSequence,
      onSeen: (writeSequence) => {
        if (replica !== null) this.#observe(replica, writeSequence);
      },
      onRequest:
        this.#options.onRequest ?? (() => Promise.reject(new Error('this replica does not serve requests'))),
    });
  }

  /** Adds a new session with a member, whoever dialled. */
  #adopt(
    stream: FrameStream,
    replica: ReplicaId,
    certificate: X509Certificate,
    hello: Hello,
    dialled: boolean,
  ): void {
    const session = this.#newSession(stream, replica, certificate, dialled);
    session.halted = hello.halted;
    stream.turns = () => (this.#hasLowPriority(replica) ? this.#turns : null);
    const position = this.position();
    const witness = { replica, address: session.remoteAddress };
    session.onRefusal = (refusal) => this.#connector.handleRefusal(witness, refusal, position);
    const keys = DatagramKeys.derive(session, this.#options.context, this.#options.self, replica);
    this.#linkOf(replica).adopt({ session, keys });
  }

  /**
   * True if a peer uses this address. Includes peers whose session has ended, so that no rate limit delays their
   * return.
   */
  #isPeerAddress(address: string): boolean {
    return this.#links.keys().some((peer) => this.#datagrams.status(peer).address?.address === address);
  }

  #planTick(): void {
    // After the event loop was blocked, timers run before sockets are read. `setImmediate` lets the sockets be read
    // first, so that no peer is wrongly declared unreachable.
    this.#housekeeping = setTimeout(() => {
      this.#planTick();
      setImmediate(() => this.#tick());
    }, untilTick(TICK_MS));
  }

  #tick(): void {
    const nowMs = performance.now();
    const news = this.#isRunning ? this.#seen.takeNews(nowMs) : null;
    if (news !== null) this.onSeen(news);
    this.#anonymous.tick(nowMs);
    for (const link of this.#links.values()) link.tick(nowMs, this.silenceMsMax);
    this.#datagrams.tick((peer) => this.#links.get(peer)?.session?.lastHeardMs ?? null);
  }
}
