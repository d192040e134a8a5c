/**
 * The counterpart of the Acceptor: connects to peers, and checks that the expected replica has responded with a disk that
 * was not rolled back. dial.ts performs the handshake, and redial.ts schedules the attempts.
 */
import type { X509Certificate } from 'node:crypto';
import { createSecureContext, type SecureContext } from 'node:tls';
import type { ReplicaId } from '../core/types.ts';
import { DIAL_DELAY_MS, DIALS, HANDSHAKES_MAX } from '../limits.ts';
import { DecodeError } from '../storage/bytes.ts';
import type { DiskPosition } from '../storage/storage.ts';
import { TokenBucket } from '../token-bucket.ts';
import { type AcceptorOptions, contextOptions, type TlsIdentity } from './acceptor.ts';
import { dial } from './dial.ts';
import { RolledBackError, TransportError, type Witness } from './errors.ts';
import type { FailedHandshakes } from './failed-handshakes.ts';
import { encodeHalted, encodeRefusal, FRAME, type Hello, type Refusal } from './frame.ts';
import type { PeerTransportOptions } from './peer-transport-options.ts';
import { Redialer } from './redial.ts';
import { describeRollback, isBehind, NOT_STARTED, type SeenPositions } from './rollback-detection.ts';
import type { FrameStream } from './stream.ts';
import type { Endpoint } from './transport.ts';

type Settings = Pick<
  PeerTransportOptions,
  | 'self'
  | 'bind'
  | 'sourceFor'
  | 'tls'
  | 'endpointsOf'
  | 'connectsByItself'
  | 'waitsItsTurn'
  | 'backoffFactor'
  | 'heeds'
  | 'onDisowned'
  | 'onPeerRolledBack'
>;

/** What the Connector needs of its transport. */
export interface ConnectorOwner
  extends Pick<AcceptorOptions, 'hello' | 'authenticate' | 'mayConnect' | 'queue' | 'log'> {
  readonly seen: SeenPositions;
  readonly hasLowPriority: (replica: ReplicaId) => boolean;
  /** Takes over the stream after both hellos. */
  readonly open: (
    stream: FrameStream,
    replica: ReplicaId,
    certificate: X509Certificate,
    hello: Hello,
  ) => void;
  /** Called when a peer proves that this replica's disk was rolled back. */
  readonly onRolledBack: (error: RolledBackError) => void;
}

interface Attempt {
  readonly endpoint: Endpoint;
  readonly waitsItsTurn: boolean;
  readonly signal: AbortSignal;
}

export class Connector {
  readonly #settings: Settings;
  readonly #owner: ConnectorOwner;
  readonly #rate = new TokenBucket(DIALS);
  /**
   * A separate rate limit for dialling peers of low priority, so that hundreds of learners do not keep two
   * voters from connecting.
   */
  readonly #lowPriorityRate = new TokenBucket(DIALS);
  /** The peers that have accepted our TCP connection, and have not sent their hello yet. */
  readonly #handshaking = new Map<ReplicaId, Attempt>();
  /** True from the start of an attempt until the end of that turn of the event loop. */
  #hasDialledInTurn = false;
  #secureContext: SecureContext;
  #startedMs = 0;

  constructor(settings: Settings, owner: ConnectorOwner) {
    this.#settings = settings;
    this.#owner = owner;
    this.#secureContext = createSecureContext(contextOptions(settings.tls));
  }

  setTls(tls: TlsIdentity): void {
    this.#secureContext = createSecureContext(contextOptions(tls));
  }

  /** Records that the replica has begun to listen, which `delayMs` needs to know. */
  markStart(): void {
    this.#startedMs = performance.now();
  }

  /**
   * The delay before dialling a peer: the replica with the higher id waits, so that usually only one side dials. There
   * is no delay just after our own start, because the peers cannot know that we are back.
   */
  delayMs(replica: ReplicaId): number {
    const isNew = performance.now() - this.#startedMs < DIAL_DELAY_MS;
    return isNew || this.#settings.self < replica ? 0 : DIAL_DELAY_MS;
  }

  /** The peer's address at which this replica waits in the handshake queue; undefined if it does not wait. */
  waitsAt(replica: ReplicaId): Endpoint | undefined {
    const attempt = this.#handshaking.get(replica);
    return attempt?.waitsItsTurn ? attempt.endpoint : undefined;
  }

  /**
   * True if the peer may be waiting in this replica's handshake queue. Dialling it would then cost a second
   * handshake.
   */
  mayBeWaiting(replica: ReplicaId): boolean {
    return this.#owner.hasLowPriority(replica) && !this.#owner.queue.isEmpty;
  }

  /** Creates the schedule of the attempts to connect to one peer. */
  redialerFor(replica: ReplicaId, isNeeded: () => boolean, failures: FailedHandshakes): Redialer {
    const connectsByItself = (): boolean => this.#settings.connectsByItself?.(replica) === true;
    const hasLowPriority = (): boolean => this.#owner.hasLowPriority(replica);
    let isPeerOverloaded = false;
    return new Redialer({
      isNeeded,
      dial: async (attempt, signal) => {
        isPeerOverloaded = false;
        const endpoint = this.#endpointFor(replica, attempt, failures);
        const waitsItsTurn = this.#settings.waitsItsTurn?.(replica) === true;
        try {
          await this.#dial(replica, { endpoint, waitsItsTurn, signal });
        } catch (error) {
          const hasConnected = this.#handshaking.has(replica);
          if (waitsItsTurn && hasConnected && !signal.aborted) failures.add(endpoint, performance.now());
          const isUnanswered = error instanceof TransportError && error.code === 'unreachable';
          isPeerOverloaded = isUnanswered && hasConnected;
          throw error;
        } finally {
          this.#handshaking.delete(replica);
        }
      },
      isPeerOverloaded: () => isPeerOverloaded,
      connectsByItself,
      hasLowPriority,
      backoffFactor: this.#settings.backoffFactor,
      isCongested: () => (this.#isCongested && hasLowPriority()) || this.mayBeWaiting(replica),
      onFailure: (error) => this.#owner.log('dial-failed', { replica, error }),
      rate: { take: (nowMs) => (hasLowPriority() ? this.#lowPriorityRate : this.#rate).take(nowMs) },
    });
  }

  /**
   * True if attempts to dial peers of low priority must wait: an attempt has begun in this turn of the event loop, or
   * HANDSHAKES_MAX are under way. After a slow turn, many attempts are due together, and their handshakes would make
   * the next turn slower still. Slow turns delay disk writes, which take several turns, and incoming connections, of
   * which Node accepts one per turn.
   */
  get #isCongested(): boolean {
    return this.#hasDialledInTurn || this.#handshaking.size >= HANDSHAKES_MAX;
  }

  #markTurn(): void {
    this.#hasDialledInTurn = true;
    setImmediate(() => {
      this.#hasDialledInTurn = false;
    });
  }

  #endpointFor(replica: ReplicaId, attempt: number, failures: FailedHandshakes): Endpoint {
    const known = this.#settings.endpointsOf(replica);
    if (known.length === 0)
      throw new TransportError('unreachable', `no address of replica ${replica} is known`);
    const endpoints = known.filter((endpoint) => !failures.isPaused(endpoint, performance.now()));
    const endpoint = endpoints[attempt % Math.max(endpoints.length, 1)];
    if (endpoint === undefined)
      throw new TransportError('unreachable', `the last handshake with replica ${replica} has just failed`);
    return endpoint;
  }

  async #dial(replica: ReplicaId, attempt: Attempt): Promise<void> {
    const { endpoint, waitsItsTurn, signal } = attempt;
    const owner = this.#owner;
    this.#markTurn();
    const { host } = this.#settings.bind;
    // Read the peer's known disk position before connecting. Its hello is written later, so a lower position in the
    // hello proves a rollback.
    const seen = owner.seen.entries().get(replica);
    let sent: Hello | undefined;
    await dial({
      endpoint,
      waitsItsTurn,
      secureContext: this.#secureContext,
      localAddress: host === '0.0.0.0' || host === '::' ? this.#settings.sourceFor?.(endpoint) : host,
      hello: () => {
        sent = owner.hello();
        return sent;
      },
      trust: (certificate) =>
        owner.authenticate(certificate, replica) && owner.mayConnect(replica, endpoint.host),
      open: (stream, hello, certificate) => {
        const isSameCluster = Buffer.from(hello.contextHash).equals(owner.hello().contextHash);
        if (!isSameCluster || hello.replica !== replica)
          throw new DecodeError('the hello came from a different replica');
        if (!owner.mayConnect(replica, endpoint.host))
          throw new TransportError('unreachable', 'new sessions are not accepted right now');
        if (seen !== undefined && isBehind(hello.position, seen)) {
          // Tell the peer now that it was rolled back. It may be unable to dial this replica, and would otherwise keep
          // writing until its write count passes the check.
          stream.write(FRAME.refused, encodeRefusal({ reason: 'rolled-back', seen }));
          this.#settings.onPeerRolledBack?.(replica);
          throw new TransportError('untrusted', describeRollback(replica, hello.position, seen));
        }
        // Ignore the position of a halted peer: its failing disk may show a write that it has not stored, and
        // that was never acknowledged.
        if (hello.halted === undefined) owner.seen.observe(replica, hello.position);
        const { halted } = owner.hello();
        if (halted !== sent?.halted) stream.write(FRAME.halted, encodeHalted(halted));
        owner.open(stream, replica, certificate, hello);
      },
      onConnect: () => this.#handshaking.set(replica, attempt),
      onRefusal: (refusal) =>
        this.handleRefusal({ replica, address: endpoint.host }, refusal, (sent ?? owner.hello()).position),
      signal,
    });
  }

  /**
   * Reports a peer's refusal if it says that this replica is no member, or proves that its disk was rolled back.
   * `position` is the disk position that our refused hello had: the current one may have grown since, although the lost
   * writes are still missing.
   */
  handleRefusal(witness: Witness, refusal: Refusal, position: DiskPosition): void {
    const by = witness.replica;
    const isRollback =
      refusal.reason === 'rolled-back' && position !== NOT_STARTED && isBehind(position, refusal.seen);
    const hasEffect = isRollback || refusal.reason === 'identity';
    if (this.#settings.heeds?.(by, 'refusals', hasEffect ? refusal : undefined) === false) return;
    if (refusal.reason === 'identity') this.#settings.onDisowned?.(by);
    if (!isRollback) return;
    const error = new RolledBackError(this.#settings.self, position, refusal.seen, witness);
    this.#owner.log('rolled-back', { by, error });
    this.#owner.onRolledBack(error);
  }
}
