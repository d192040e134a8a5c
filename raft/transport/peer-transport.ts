/**
 * The network of one replica: TLS sessions with its peers, encrypted datagrams whose keys come from these sessions, and
 * requests from members and anonymous callers. It does not interpret what it carries.
 *
 * It handles these races:
 * - Both replicas of a pair connect at the same time. Both keep the session that the lower id dialled.
 * - A peer restarts while its old session still looks alive. The old session must answer a ping, or it is closed.
 * - A session is replaced while requests are open on it. It stays open for REPLACED_GRACE_MS.
 * - A datagram arrives before the hello that gives its receiver the keys. The stream carries all messages until a
 *   datagram was acknowledged.
 */
import type { X509Certificate } from 'node:crypto';
import { createSecureContext, type SecureContext } from 'node:tls';
import type { Message } from '../core/messages.ts';
import { assert, type ReplicaId } from '../core/types.ts';
import {
  DIAL_DELAY_MS,
  DIALS,
  MEMBER_REQUESTS_MAX,
  REPLACED_GRACE_MS,
  SETUP_MS,
  STREAM_AFFINITY_MS,
} from '../limits.ts';
import { DecodeError } from '../storage/bytes.ts';
import type { DiskPosition, PeerPositions } from '../storage/storage.ts';
import { TICK_MS, untilTick } from '../tick.ts';
import { TokenBucket } from '../token-bucket.ts';
import { Acceptor, contextOptions, hashContext, type TlsIdentity, type TransportLog } from './acceptor.ts';
import { AnonymousSessions } from './anonymous.ts';
import { DatagramKeys } from './datagram-keys.ts';
import type { DatagramAddress } from './datagram-socket.ts';
import { dial } from './dial.ts';
import { RolledBackError, TransportError } from './errors.ts';
import type { Hello, Refusal } from './frame.ts';
import { decodeMessage, encodeMessage } from './message-codec.ts';
import { type KeyedSession, newPeerLink, type PeerLink, type PeerStatus } from './peer-link.ts';
import { Redialer } from './redial.ts';
import { describeRollback, isBehind, NO_POSITION, SeenPositions } from './rollback-detection.ts';
import { SealedDatagrams } from './sealed-datagrams.ts';
import { type Caller, Session } from './session.ts';
import type { FrameStream } from './stream.ts';
import { type Endpoint, Traffic, type Transport } from './transport.ts';

export interface PeerTransportOptions {
  readonly self: ReplicaId;
  /** Identifies the cluster. Replicas with different contexts refuse each other. */
  readonly context: Uint8Array;
  /** The port for both TCP and UDP; 0 chooses a free one. A wildcard address listens on all addresses. */
  readonly bind: Endpoint;
  readonly tls: TlsIdentity;
  /** The possible addresses of a replica. Called before each attempt; the addresses are tried in turn. */
  readonly endpointsOf: (replica: ReplicaId) => readonly Endpoint[];
  /**
   * True for a replica that dials this one whenever it can; by default none does. As long as such a replica has never
   * accepted a connection, as behind NAT, the pause between attempts grows to minutes instead of seconds.
   */
  readonly connectsByItself?: (replica: ReplicaId) => boolean;
  /**
   * Decides whether the certificate belongs to the replica that the other side claims to be. Called for each new
   * session and by `reauthenticate`.
   */
  readonly authenticate: (certificate: X509Certificate, claimed: ReplicaId) => boolean;
  /**
   * Decides whether a session with an authentic replica at this address may open now; by default it may. After `false`
   * the replica learns nothing about this one, and both sides try again. Anonymous callers are not affected.
   */
  readonly mayConnect?: (replica: ReplicaId, address: string) => boolean;
  /**
   * Answers the requests of members and of anonymous callers. Without it all are refused. The caller sees a rejection as a
   * TransportError `remote`; only members see its message.
   */
  readonly onRequest?: (caller: Caller, payload: Uint8Array) => Promise<Uint8Array>;
  /** Interval between renewals of the datagram keys; default REKEY_MS. */
  readonly rekeyMs?: number;
  /** Called when an authentic peer reports that it does not accept this replica as a member. */
  readonly onDisowned?: (by: ReplicaId) => void;
  readonly log?: TransportLog;
}

export class PeerTransport implements Transport {
  onMessage: (message: Message) => void = () => undefined;
  onReachable: (peer: ReplicaId) => void = () => undefined;
  position: () => DiskPosition = () => NO_POSITION;
  onSeen: (seen: PeerPositions) => void = () => undefined;
  onRolledBack: (error: RolledBackError) => void = () => undefined;
  /** Replaces silent sessions sooner than SESSION_SILENCE_MS_MAX, for hosts whose NAT router drops connections silently. */
  silenceMsMax: number | undefined;
  readonly #options: PeerTransportOptions;
  readonly #log: TransportLog;
  readonly #contextHash: Uint8Array;
  readonly #acceptor: Acceptor;
  readonly #datagrams: SealedDatagrams;
  readonly #seen = new SeenPositions();
  readonly #streamTraffic = new Traffic();
  readonly #links = new Map<ReplicaId, PeerLink>();
  readonly #anonymous = new AnonymousSessions();
  readonly #dialRate = new TokenBucket(DIALS);
  #secureContext: SecureContext;
  #housekeeping: NodeJS.Timeout | null = null;
  #port = 0;
  #openedMs = 0;
  /** When the replica started; infinity before that. */
  #startedMs = Number.POSITIVE_INFINITY;
  #hasPeers = false;
  #hasWarned = false;
  #isClosed = false;

  constructor(options: PeerTransportOptions) {
    this.#options = options;
    this.#log = options.log ?? (() => undefined);
    this.#contextHash = hashContext(options.context);
    this.#secureContext = createSecureContext(contextOptions(options.tls));
    this.#acceptor = new Acceptor({
      hello: () => this.#hello(),
      seen: () => this.#seen.entries(),
      tls: options.tls,
      authenticate: (certificate, claimed) => this.#authenticate(certificate, claimed),
      mayConnect: (replica, address) => this.#mayConnect(replica, address),
      open: (stream, replica, certificate) => this.#accept(stream, replica, certificate),
      isPeerAddress: (address) => this.#isPeerAddress(address),
      log: this.#log,
    });
    this.#datagrams = new SealedDatagrams({
      rekeyMs: options.rekeyMs,
      log: this.#log,
      onMessage: (sender, bytes) => this.#deliver(sender, bytes),
      writeSequence: () => this.position().writeSequence,
      onSeen: (peer, writeSequence) => this.#seen.observe(peer, { ...NO_POSITION, writeSequence }),
    });
  }

  /**
   * Starts listening. Rejects with an error whose `cause` has the code of the operating system, for example EADDRINUSE.
   */
  async listen(): Promise<void> {
    const { host, port } = this.#options.bind;
    try {
      this.#port = await this.#acceptor.listen(host, port);
      await this.#datagrams.bind(host, this.#port);
    } catch (cause) {
      await this.close();
      throw new Error(`cannot listen on port ${port} of ${host} for TCP and UDP`, { cause });
    }
    this.#openedMs = performance.now();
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
    for (const peer of wanted) {
      const link = this.#linkOf(peer);
      if (link.dialler === null) this.#startDialling(link);
    }
  }

  send(message: Message): void {
    if (this.#isClosed) return;
    const link = this.#links.get(message.to);
    if (link === undefined) {
      if (!this.#hasPeers && performance.now() >= this.#startedMs + SETUP_MS) this.#warnOfMissing('setPeers');
      return;
    }
    const bytes = encodeMessage(message);
    const session = link.current?.session;
    if (message.kind === 'snapshot-chunk') session?.sendBulk(bytes);
    else if (!this.#sendDatagram(link, message, bytes)) session?.sendMessage(bytes);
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
    const session = await this.#sessionTo(to, options.signal);
    return session.request(payload, options.signal);
  }

  /** Closes the session and drops the keys of a replica. The replica may connect again if `authenticate` accepts it. */
  disconnect(replica: ReplicaId): void {
    this.#datagrams.forget(replica);
    const link = this.#links.get(replica);
    // Close the replaced session first, or it would become the current one.
    link?.replaced?.session.destroy(null);
    link?.current?.session.destroy(null);
    if (link !== undefined) link.replaced = null;
  }

  /**
   * Handles a change of this host's addresses. Closes the sessions whose local address is gone, because it could take
   * long to notice that they are dead, and connects without backoff to every peer without a session.
   */
  readdress(addresses: ReadonlySet<string>): void {
    for (const link of [...this.#links.values()]) {
      // Close the replaced session first, or it would become the current one.
      for (const keyed of [link.replaced, link.current])
        if (keyed !== null && !addresses.has(keyed.session.localAddress))
          keyed.session.destroy(
            new Error(`this host no longer has the address ${keyed.session.localAddress}`),
          );
      if (link.current?.session.isClosed !== false) link.dialler?.soon();
    }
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
    this.#secureContext = createSecureContext(contextOptions(tls));
    this.#acceptor.setTls(tls);
  }

  /** Bytes sent and received, for members and anonymous callers together. */
  get traffic(): { readonly datagram: Readonly<Traffic>; readonly stream: Readonly<Traffic> } {
    return { datagram: this.#datagrams.traffic, stream: this.#streamTraffic };
  }

  /** When the current session with a replica opened (`performance.now`), and its local address; null if there is none. */
  sessionWith(replica: ReplicaId): { readonly openedMs: number; readonly localAddress: string } | null {
    const session = this.#links.get(replica)?.current?.session;
    return session === undefined ? null : { openedMs: session.openedMs, localAddress: session.localAddress };
  }

  peers(): PeerStatus[] {
    const nowMs = performance.now();
    return [...this.#links.values()]
      .filter(({ dialler }) => dialler !== null)
      .map(({ replica, current }) => {
        const { datagrams, address, heardMs } = this.#datagrams.status(replica);
        const heard = Math.max(heardMs ?? -1, current?.session.lastHeardMs ?? -1);
        return {
          replica,
          connected: current !== null,
          lastHeardMs: heard < 0 ? null : nowMs - heard,
          endpoint: address === null ? null : { host: address.address, port: address.port },
          datagrams,
        };
      });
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

  /**
   * Sends a message as a datagram. Returns false if the message must take the TLS stream instead. Append requests that
   * follow an oversized append request also take the stream for a while, so that they arrive in order.
   */
  #sendDatagram(link: PeerLink, message: Message, bytes: Uint8Array): boolean {
    const nowMs = performance.now();
    const isBulk = message.kind === 'append-request' && message.entries.length > 0;
    if (!this.#datagrams.fits(bytes)) {
      if (isBulk) link.streamUntilMs = nowMs + STREAM_AFFINITY_MS;
      return false;
    }
    const isBehind = isBulk && nowMs < link.streamUntilMs;
    const carries = !isBehind && this.#datagrams.carries(link.replica, nowMs);
    return (carries || link.current === null) && this.#datagrams.send(message.to, bytes, nowMs);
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

  #deliver(sender: ReplicaId, bytes: Uint8Array): void {
    const message = decodeMessage(bytes);
    if (message.from !== sender || message.to !== this.#options.self)
      throw new DecodeError(`replica ${sender} sent a message from ${message.from} to ${message.to}`);
    if (!this.#isClosed) this.onMessage(message);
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

  #mayConnect(replica: ReplicaId, address: string): boolean {
    return this.#options.mayConnect?.(replica, address) ?? true;
  }

  #sessionTo(replica: ReplicaId, signal: AbortSignal | undefined): Promise<Session> {
    const link = this.#links.get(replica);
    return new Promise((resolve, reject) => {
      const fail = (code: 'timeout' | 'unreachable', why: string, cause?: unknown): void => {
        settle();
        reject(new TransportError(code, `replica ${replica}: ${why}`, { cause }));
      };
      const abort = (): void => fail('timeout', 'gave up waiting for a connection', signal?.reason);
      const opened = (session: Session): void => {
        settle();
        resolve(session);
      };
      const settle = (): void => {
        link?.waiting.delete(opened);
        signal?.removeEventListener('abort', abort);
      };
      if (link?.current != null) resolve(link.current.session);
      else if (link?.dialler == null) fail('unreachable', 'it is not a peer');
      else if (link.waiting.size >= MEMBER_REQUESTS_MAX)
        fail('unreachable', 'too many requests are waiting for it');
      else {
        link.waiting.add(opened);
        signal?.addEventListener('abort', abort, { once: true });
        link.dialler.now().catch((error: unknown) => fail('unreachable', 'it did not respond', error));
      }
    });
  }

  #linkOf(replica: ReplicaId): PeerLink {
    const link = this.#links.get(replica) ?? newPeerLink(replica);
    this.#links.set(replica, link);
    return link;
  }

  #startDialling(link: PeerLink): void {
    const { replica } = link;
    link.dialler = new Redialer({
      isNeeded: () => this.#needsSession(replica),
      dial: (attempt, signal) => this.#dial(replica, attempt, signal),
      connectsByItself: () => this.#options.connectsByItself?.(replica) === true,
      onFailure: (error) => this.#log('dial-failed', { replica, error }),
      rate: this.#dialRate,
    });
    link.dialler.start(this.#dialDelayMs(replica));
  }

  #forget(link: PeerLink): void {
    link.dialler?.stop();
    this.disconnect(link.replica);
    this.#links.delete(link.replica);
  }

  #needsSession(replica: ReplicaId): boolean {
    const session = this.#links.get(replica)?.current?.session;
    return session === undefined || (session.dialled && this.#datagrams.isRenewalDue(replica));
  }

  /**
   * The delay before dialling a peer: the replica with the higher id waits, so that usually only one side dials. There
   * is no delay just after our own start, because the peers cannot know that we are back.
   */
  #dialDelayMs(replica: ReplicaId): number {
    const isNew = performance.now() - this.#openedMs < DIAL_DELAY_MS;
    return isNew || this.#options.self < replica ? 0 : DIAL_DELAY_MS;
  }

  async #dial(replica: ReplicaId, attempt: number, signal: AbortSignal): Promise<void> {
    const endpoints = this.#options.endpointsOf(replica);
    const endpoint = endpoints[attempt % Math.max(endpoints.length, 1)];
    if (endpoint === undefined)
      throw new TransportError('unreachable', `no address of replica ${replica} is known`);
    const { host } = this.#options.bind;
    // Read the peer's known disk position before connecting. Its hello is written later, so a lower position in the
    // hello proves a rollback.
    const seen = this.#seen.entries().get(replica);
    await dial({
      endpoint,
      secureContext: this.#secureContext,
      localAddress: host === '0.0.0.0' || host === '::' ? undefined : host,
      hello: () => this.#hello(),
      trust: (certificate) =>
        this.#authenticate(certificate, replica) && this.#mayConnect(replica, endpoint.host),
      open: (stream, hello, certificate) => {
        const isExpected = Buffer.from(hello.contextHash).equals(this.#contextHash);
        if (!isExpected || hello.replica !== replica)
          throw new DecodeError('the hello came from a different replica');
        if (!this.#mayConnect(replica, endpoint.host))
          throw new TransportError('unreachable', 'new sessions are not accepted right now');
        if (seen !== undefined && isBehind(hello.position, seen))
          throw new TransportError('untrusted', describeRollback(replica, hello.position, seen));
        this.#seen.observe(replica, hello.position);
        this.#adopt(stream, replica, certificate, true);
      },
      onRefusal: (refusal) => this.#refused(replica, refusal),
      signal,
    });
  }

  #hello(): Hello {
    return { replica: this.#options.self, contextHash: this.#contextHash, position: this.position() };
  }

  #refused(by: ReplicaId, refusal: Refusal): void {
    if (refusal.reason === 'identity') this.#options.onDisowned?.(by);
    const position = this.position();
    if (refusal.reason !== 'rolled-back' || !isBehind(position, refusal.seen)) return;
    const error = new RolledBackError(this.#options.self, position, refusal.seen);
    this.#log('rolled-back', { by, error });
    this.onRolledBack(error);
  }

  #accept(stream: FrameStream, replica: ReplicaId | null, certificate: X509Certificate | null): void {
    if (this.#isClosed) stream.destroy(null);
    else if (replica === null || certificate === null)
      this.#anonymous.add(stream, () => this.#newSession(stream, null, certificate, false));
    else this.#adopt(stream, replica, certificate, false);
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
        if (replica !== null) this.#deliver(replica, bytes);
      },
      writeSequence: () => this.position().writeSequence,
      onSeen: (writeSequence) => {
        if (replica !== null) this.#seen.observe(replica, { ...NO_POSITION, writeSequence });
      },
      onRequest:
        this.#options.onRequest ?? (() => Promise.reject(new Error('this replica does not serve requests'))),
    });
  }

  /** Adds a new session with a member, whoever dialled. */
  #adopt(stream: FrameStream, replica: ReplicaId, certificate: X509Certificate, dialled: boolean): void {
    const session = this.#newSession(stream, replica, certificate, dialled);
    const keys = DatagramKeys.derive(session, this.#options.context, this.#options.self, replica);
    session.onClose = (error) => this.#lost(replica, session, error);
    const link = this.#linkOf(replica);
    const { current } = link;
    if (current !== null && this.#isDialledByLower(current.session) && !this.#isDialledByLower(session)) {
      this.#datagrams.accept(replica, keys);
      this.#retire(link, { session, keys });
      current.session.verifyAlive();
      return;
    }
    if (current !== null) this.#retire(link, current);
    this.#promote(link, { session, keys });
  }

  #promote(link: PeerLink, keyed: KeyedSession): void {
    const { session, keys } = keyed;
    link.current = keyed;
    link.certificate = session.certificate;
    // If we dialled, the peer already has the keys, because it derives them when it sends its hello. If the peer
    // dialled, our hello may not have reached it yet.
    const peerHasKeys = session.dialled;
    this.#datagrams.install(link.replica, keys, this.#addressOf(session), { peerHasKeys });
    this.#log('session-opened', {
      replica: link.replica,
      dialled: session.dialled,
      address: session.remoteAddress,
    });
    for (const opened of [...link.waiting]) opened(session);
    this.onReachable(link.replica);
  }

  /**
   * The peer's UDP address. If the peer dialled, its TCP source port is arbitrary, so the UDP port is looked up
   * instead.
   */
  #addressOf(session: Session): DatagramAddress | null {
    if (session.dialled) return { address: session.remoteAddress, port: session.remotePort };
    const known = session.replica === null ? null : this.#datagrams.status(session.replica).address;
    if (known?.address === session.remoteAddress) return known;
    const endpoints = session.replica === null ? [] : this.#options.endpointsOf(session.replica);
    const hint = endpoints.find(({ host }) => host === session.remoteAddress) ?? endpoints[0];
    return hint === undefined ? null : { address: session.remoteAddress, port: hint.port };
  }

  /**
   * True if a peer uses this address. Includes peers whose session has ended, so that no rate limit delays their
   * return.
   */
  #isPeerAddress(address: string): boolean {
    return [...this.#links.keys()].some((peer) => this.#datagrams.status(peer).address?.address === address);
  }

  #isDialledByLower(session: Session): boolean {
    assert(session.replica !== null, 'an anonymous session has no peer replica');
    return session.dialled === this.#options.self < session.replica;
  }

  #retire(link: PeerLink, keyed: KeyedSession): void {
    link.replaced?.session.destroy(null);
    link.replaced = keyed;
    setTimeout(() => {
      if (link.replaced === keyed) keyed.session.destroy(null);
    }, REPLACED_GRACE_MS).unref();
  }

  #lost(replica: ReplicaId, session: Session, error: Error | null): void {
    const link = this.#links.get(replica);
    if (link?.replaced?.session === session) link.replaced = null;
    if (link?.current?.session !== session) return;
    this.#log('session-closed', { replica, error });
    link.current = null;
    if (link.replaced !== null) {
      this.#promote(link, link.replaced);
      link.replaced = null;
    } else if (link.dialler === null) {
      this.#forget(link);
    } else {
      link.dialler.lost(performance.now() - session.openedMs);
      link.dialler.start(this.#dialDelayMs(replica));
    }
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
    const news = this.#seen.takeNews(nowMs);
    if (news !== null) this.onSeen(news);
    this.#anonymous.tick(nowMs);
    for (const link of this.#links.values()) {
      link.current?.session.tick(nowMs, this.silenceMsMax);
      if (link.dialler !== null && this.#needsSession(link.replica))
        link.dialler.start(this.#dialDelayMs(link.replica));
    }
    this.#datagrams.tick((peer) => this.#links.get(peer)?.current?.session.lastHeardMs ?? null);
  }
}
