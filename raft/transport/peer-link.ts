/**
 * Everything that connects this replica with one other: it keeps a session open, hands that session's keys to the
 * datagrams, and sends each message as a datagram or on the session's stream.
 */
import type { X509Certificate } from 'node:crypto';
import type { Message } from '../core/messages.ts';
import type { ReplicaId } from '../core/types.ts';
import { STREAM_AFFINITY_MS } from '../limits.ts';
import type { TransportLog } from './acceptor.ts';
import type { Connector } from './connector.ts';
import type { DatagramState } from './datagram-path.ts';
import type { DatagramAddress } from './datagram-socket.ts';
import { TransportError } from './errors.ts';
import { FailedHandshakes } from './failed-handshakes.ts';
import { encodeMessage } from './message-codec.ts';
import { type KeyedSession, PairSessions } from './pair-sessions.ts';
import type { Redialer } from './redial.ts';
import type { SealedDatagrams } from './sealed-datagrams.ts';
import type { Session } from './session.ts';
import { SessionWaiters } from './session-waiters.ts';
import { type Endpoint, isSameEndpoint } from './transport.ts';

export interface PeerStatus {
  readonly replica: ReplicaId;
  /** True if a session is open. Datagrams may continue without one. */
  readonly connected: boolean;
  /** Why a connected peer takes no part in Raft; see `PeerTransport.setHalted`. */
  readonly halted?: string;
  /** The address at which this replica waits for its handshake with the peer; see `waitsItsTurn`. */
  readonly waitsAt?: Endpoint;
  /** Milliseconds since the last authentic message; null if there was none. */
  readonly lastHeardMs: number | null;
  /** The destination of datagrams; null before the first session. */
  readonly endpoint: Endpoint | null;
  /** Whether datagrams reach the peer. If not, the session carries all messages. */
  readonly datagrams: DatagramState;
}

export interface PeerLinkOptions {
  readonly self: ReplicaId;
  readonly connector: Connector;
  readonly datagrams: SealedDatagrams;
  /** The possible addresses of the other replica. */
  readonly endpoints: () => readonly Endpoint[];
  readonly prefersSession?: () => boolean;
  /** Called whenever another session has become the current one. */
  readonly onReachable: () => void;
  /** Called when the current session has ended and no other takes its place. */
  readonly onLost: () => void;
  /** Called when the last session of a replica that is not a peer has ended. */
  readonly onUnused: () => void;
  readonly log: TransportLog;
}

export class PeerLink {
  readonly replica: ReplicaId;
  /** Whether the peer's last heartbeat was a datagram, which only a datagram can acknowledge. */
  getsDatagramHeartbeats = false;
  readonly #options: PeerLinkOptions;
  readonly #sessions: PairSessions;
  readonly #waiters: SessionWaiters;
  readonly #failures = new FailedHandshakes();
  /** The schedule of connection attempts; null until `keepConnected` is called. */
  #redialer: Redialer | null = null;
  #certificate: X509Certificate | null = null;
  /** Until this time append requests take the TLS stream, so that they cannot overtake a large request sent there. */
  #streamUntilMs = 0;
  #isClosed = false;

  constructor(replica: ReplicaId, options: PeerLinkOptions) {
    this.replica = replica;
    this.#options = options;
    this.#sessions = new PairSessions(options.self < replica);
    this.#waiters = new SessionWaiters(replica);
  }

  /** The current session, if there is one. */
  get session(): Session | undefined {
    return this.#sessions.current?.session;
  }

  /** The certificate of the newest session. Kept because the datagram keys outlive the session. */
  get certificate(): X509Certificate | null {
    return this.#certificate;
  }

  /**
   * True if the replica was named in `setPeers`. Any other member that has connected to us is never dialled, and its
   * session stays open until the next call of `setPeers`.
   */
  get isPeer(): boolean {
    return this.#redialer !== null;
  }

  /** True if no message to this peer is sent as a datagram. */
  get isSessionOnly(): boolean {
    return !this.getsDatagramHeartbeats && this.#options.prefersSession?.() === true;
  }

  status(nowMs: number): PeerStatus {
    const { replica, session } = this;
    const { datagrams, address, heardMs } = this.#options.datagrams.status(replica);
    const heard = Math.max(heardMs ?? -1, session?.lastHeardMs ?? -1);
    const waitsAt = this.#waitsAt;
    return {
      replica,
      connected: session !== undefined,
      ...(session?.halted && { halted: session.halted }),
      ...(waitsAt && { waitsAt }),
      lastHeardMs: heard < 0 ? null : nowMs - heard,
      endpoint: address === null ? null : { host: address.address, port: address.port },
      datagrams,
    };
  }

  /** Makes the replica a peer, which is dialled whenever it needs a session. Idempotent. */
  keepConnected(): void {
    if (this.#redialer !== null) return;
    this.#redialer = this.#options.connector.redialerFor(
      this.replica,
      () => this.#needsSession(),
      this.#failures,
    );
    this.#planDial();
  }

  /** The current session. If there is none, dials at once and waits for it. Rejects with a TransportError. */
  connect(signal: AbortSignal | undefined): Promise<Session> {
    const [session, redialer] = [this.session, this.#redialer];
    if (session !== undefined) return Promise.resolve(session);
    if (redialer === null) return Promise.reject(notAPeer(this.replica));
    if (this.#options.connector.mayBeWaiting(this.replica))
      return Promise.reject(
        new TransportError('unreachable', `replica ${this.replica} has not connected yet`),
      );
    return this.#waiters.wait(() => redialer.now(), signal);
  }

  /** Takes over a new session, whoever dialled. */
  adopt(keyed: KeyedSession): void {
    keyed.session.onClose = (error) => this.#onSessionEnd(keyed.session, error);
    if (this.#sessions.add(keyed) === 'current') this.#use(keyed);
    else this.#options.datagrams.accept(this.replica, keyed.keys);
  }

  send(message: Message): void {
    const { session, isSessionOnly } = this;
    if (isSessionOnly && session === undefined) return;
    const bytes = encodeMessage(message);
    if (message.kind === 'snapshot-chunk') session?.sendBulk(bytes);
    else if (isSessionOnly || !this.#sendDatagram(message, bytes)) session?.sendMessage(bytes);
  }

  sendHalted(reason: string | undefined): void {
    this.#sessions.sendHalted(reason);
  }

  tick(nowMs: number, silenceMsMax: number | undefined): void {
    for (const session of this.#sessions.all) session.tick(nowMs, silenceMsMax);
    if (this.isPeer && this.#needsSession()) this.#planDial();
    if (this.#waitsAtFormerAddress()) this.#redialer?.restart();
  }

  /** Closes the sessions whose local address is not among `addresses`, and dials without backoff if none is left. */
  readdress(addresses: ReadonlySet<string>): void {
    this.#sessions.closeUnlessAt(addresses);
    this.#failures.clear();
    if (this.#waitsAt !== undefined) this.#redialer?.restart();
    else if (this.session?.isClosed !== false) this.#redialer?.soon();
  }

  /** Pings the sessions. Without one, dials at once, unless an attempt waits in the peer's handshake queue. */
  checkSession(): void {
    this.#failures.clear();
    if (this.session === undefined && this.#waitsAt === undefined) this.#redialer?.restart();
    for (const session of this.#sessions.all) session.verifyAlive();
  }

  /** Closes the sessions and drops the datagram keys. The replica is dialled again if `isPeer` is true. */
  disconnect(): void {
    this.#options.datagrams.forget(this.replica);
    this.#sessions.closeAll();
  }

  /** Disconnects, and stops dialling. */
  close(): void {
    this.#isClosed = true;
    this.#redialer?.stop();
    this.disconnect();
  }

  /**
   * Sends a message as a datagram. Returns false if the message must take the TLS stream instead. Append requests that
   * follow an oversized append request also take the stream for a while, so that they arrive in order.
   */
  #sendDatagram(message: Message, bytes: Uint8Array): boolean {
    const { datagrams } = this.#options;
    const nowMs = performance.now();
    const hasEntries = message.kind === 'append-request' && message.entries.length > 0;
    if (!datagrams.fits(bytes)) {
      if (hasEntries) this.#streamUntilMs = nowMs + STREAM_AFFINITY_MS;
      return false;
    }
    const mustFollow = hasEntries && nowMs < this.#streamUntilMs;
    const carries = !mustFollow && datagrams.carries(this.replica, nowMs);
    return (carries || this.session === undefined) && datagrams.send(this.replica, bytes, nowMs);
  }

  /**
   * True if there is no session, or if this side dialled it and the datagram keys are due for renewal, which
   * takes a new session.
   */
  #needsSession(): boolean {
    const { session } = this;
    return session === undefined || (session.dialled && this.#options.datagrams.isRenewalDue(this.replica));
  }

  get #waitsAt(): Endpoint | undefined {
    return this.isPeer ? this.#options.connector.waitsAt(this.replica) : undefined;
  }

  #waitsAtFormerAddress(): boolean {
    const waitsAt = this.#waitsAt;
    return (
      waitsAt !== undefined && !this.#options.endpoints().some((known) => isSameEndpoint(known, waitsAt))
    );
  }

  #planDial(): void {
    this.#redialer?.start(this.#options.connector.delayMs(this.replica));
  }

  /** Starts to use the session that has just become the current one. */
  #use({ session, keys }: KeyedSession): void {
    const { replica } = this;
    const { datagrams, log, onReachable } = this.#options;
    this.#certificate = session.certificate;
    this.#failures.clear();
    this.getsDatagramHeartbeats = false;
    // If we dialled, the peer already has the keys, because it derives them when it sends its hello. If the peer
    // dialled, our hello may not have reached it yet, so the stream carries all messages until a datagram is acknowledged.
    datagrams.install(replica, keys, this.#datagramAddress(session), { peerHasKeys: session.dialled });
    log('session-opened', { replica, dialled: session.dialled, address: session.remoteAddress });
    this.#waiters.resolveAll(session);
    onReachable();
  }

  /** The peer's UDP address. If the peer dialled, its TCP source port is arbitrary, so the UDP port is looked up. */
  #datagramAddress({ dialled, remoteAddress, remotePort }: Session): DatagramAddress | null {
    if (dialled) return { address: remoteAddress, port: remotePort };
    const known = this.#options.datagrams.status(this.replica).address;
    if (known?.address === remoteAddress) return known;
    const endpoints = this.#options.endpoints();
    const hint = endpoints.find(({ host }) => host === remoteAddress) ?? endpoints[0];
    return hint === undefined ? null : { address: remoteAddress, port: hint.port };
  }

  #onSessionEnd(session: Session, error: Error | null): void {
    const wasCurrent = session === this.session;
    this.#sessions.remove(session);
    if (!wasCurrent) return;
    if (this.session === undefined) this.#options.onLost();
    if (this.#isClosed) return;
    this.#options.log('session-closed', { replica: this.replica, error });
    const successor = this.#sessions.current;
    if (successor !== null) {
      this.#use(successor);
    } else if (this.#redialer === null) {
      this.#options.onUnused();
    } else {
      this.#redialer.lost(performance.now() - session.openedMs);
      this.#planDial();
    }
  }
}

export function notAPeer(replica: ReplicaId): TransportError {
  return new TransportError('unreachable', `replica ${replica}: it is not a peer`);
}
