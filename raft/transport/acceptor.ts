/**
 * Accepts connections and identifies their callers. A connection belongs to the acceptor until its first frame, the
 * hello, has arrived. At most UNPROVEN_CONNECTIONS_MAX connections may wait, each for HANDSHAKE_TIMEOUT_MS. At the
 * limit a new connection closes the oldest, so that a flood can delay a member's handshake but cannot lock the member
 * out. TLS handshakes are the costliest work that an unauthenticated caller can cause, so their rate is limited, except
 * for the addresses of peers. Callers that offer to wait their turn pass through the HandshakeQueue, and get more time.
 *
 * Only `authenticate` verifies certificates; dial.ts explains why.
 */
import { createHash, timingSafeEqual, type X509Certificate } from 'node:crypto';
import type { AddressInfo, Socket } from 'node:net';
import { createServer, type SecureContextOptions, type Server, type TLSSocket } from 'node:tls';
import type { ReplicaId } from '../core/types.ts';
import {
  ANONYMOUS_FRAME_BYTES_MAX,
  CONNECTIONS_IN_ALL,
  CONNECTIONS_PER_ADDRESS,
  HANDSHAKE_TIMEOUT_MS,
  QUEUED_HANDSHAKE_TIMEOUT_MS,
  UNPROVEN_CONNECTIONS_MAX,
} from '../limits.ts';
import { DecodeError } from '../storage/bytes.ts';
import type { PeerPositions } from '../storage/storage.ts';
import { TokenBucket, TokenBuckets } from '../token-bucket.ts';
import { decodeHello, encodeHello, encodeRefusal, FRAME, type Hello, type Refusal } from './frame.ts';
import { type HandshakeQueue, WAITING_SERVER_NAME } from './handshake-queue.ts';
import { describeRollback, isBehind } from './rollback-detection.ts';
import { canonicalAddress } from './session.ts';
import { FrameStream } from './stream.ts';

/**
 * Key and certificates in PEM. `cert` holds the replica's certificate followed by that of the CA, so that a joining
 * host can recognise the CA.
 */
export interface TlsIdentity {
  readonly key: string;
  readonly cert: string;
  readonly ca: string;
}

/**
 * The options of a TLS context. `authenticate` decides whom to trust, so OpenSSL needs the CA only to complete our own
 * certificate chain. The CA is left out if `cert` already includes it, because passing any CA can make Node spend 50 ms
 * on loading its built-in public CAs.
 */
export function contextOptions(tls: TlsIdentity): SecureContextOptions {
  return { ...tls, ca: tls.cert.includes(tls.ca) ? [] : tls.ca, minVersion: 'TLSv1.3' };
}

/** Receives log events. The names of events are stable and in kebab case. */
export type TransportLog = (event: string, fields: Readonly<Record<string, unknown>>) => void;

export interface AcceptorOptions {
  readonly hello: () => Hello;
  /** The highest known disk positions of the peers. */
  readonly seen: () => PeerPositions;
  readonly tls: TlsIdentity;
  readonly authenticate: (certificate: X509Certificate, claimed: ReplicaId) => boolean;
  /**
   * Whether an authenticated replica may connect now. If not, its connection is closed without a refusal, so
   * that it tries again.
   */
  readonly mayConnect: (replica: ReplicaId, address: string) => boolean;
  /** Takes over the stream after our hello was sent. `hello` is the caller's. */
  readonly open: (stream: FrameStream, hello: Hello, certificate: X509Certificate | null) => void;
  readonly onPeerRolledBack?: ((replica: ReplicaId) => void) | undefined;
  /** True if a peer uses this address. Its connections are not limited. */
  readonly isPeerAddress: (address: string) => boolean;
  readonly queue: HandshakeQueue;
  /** How many connections without a hello may be open beyond UNPROVEN_CONNECTIONS_MAX. */
  readonly extraPlaces: () => number;
  readonly log: TransportLog;
}

interface Unproven {
  readonly socket: Socket;
  /**
   * The peers' disk positions (write count and term) as known before the TLS handshake. The caller writes its hello
   * later, so a lower position in the hello proves that its disk was rolled back.
   */
  seen: PeerPositions;
  timeoutMs: number;
}

export class Acceptor {
  readonly #options: AcceptorOptions;
  readonly #server: Server;
  readonly #perAddress = new TokenBuckets(CONNECTIONS_PER_ADDRESS);
  readonly #inAll = new TokenBucket(CONNECTIONS_IN_ALL);
  /** Connections without a hello, by remote address and port, oldest first. */
  readonly #unproven = new Map<string, Unproven>();

  constructor(options: AcceptorOptions) {
    this.#options = options;
    const onServerName = this.#onServerName.bind(this);
    this.#server = createServer({
      ...contextOptions(options.tls),
      requestCert: true,
      rejectUnauthorized: false,
      handshakeTimeout: HANDSHAKE_TIMEOUT_MS,
      SNICallback(this: TLSSocket, name, done): void {
        onServerName(this, name, () => done(null));
      },
    });
    this.#server.on('connection', (socket: Socket) => this.#admit(socket));
    this.#server.on('secureConnection', (socket) => this.#greet(socket));
    this.#server.on('tlsClientError', (_error, socket) => socket.destroy());
  }

  /** Starts listening and returns the port. Rejects with the error of the operating system. */
  listen(host: string, port: number, backlog?: number): Promise<number> {
    return new Promise((resolve, reject) => {
      this.#server.once('error', reject);
      this.#server.listen({ host, port, backlog }, () => {
        this.#server.removeAllListeners('error');
        // An error here, such as running out of file descriptors, loses one connection, but the server keeps listening.
        this.#server.on('error', (error) => this.#options.log('accept-failed', { error }));
        resolve(portOf(this.#server.address()));
      });
    });
  }

  setTls(tls: TlsIdentity): void {
    this.#server.setSecureContext(contextOptions(tls));
  }

  /** Stops listening and closes unidentified connections. Streams that were passed to `open` stay open. */
  close(): Promise<void> {
    for (const { socket } of this.#unproven.values()) socket.destroy();
    return new Promise((resolve) => this.#server.close(() => resolve()));
  }

  #admit(socket: Socket): void {
    this.#options.queue.countAccepted();
    if (!this.#isWithinRate(canonicalAddress(socket.remoteAddress ?? ''))) {
      socket.destroy();
      return;
    }
    const from = addressOf(socket);
    const [oldest] = this.#unproven.values();
    if (this.#unproven.size >= UNPROVEN_CONNECTIONS_MAX + this.#options.extraPlaces())
      oldest?.socket.destroy();
    const unproven = { socket, seen: this.#options.seen(), timeoutMs: HANDSHAKE_TIMEOUT_MS };
    this.#unproven.set(from, unproven);
    socket.once('close', () => this.#release(from, unproven));
  }

  /**
   * Continues a caller's TLS handshake: at once, or from the HandshakeQueue if its server name offers to
   * wait.
   */
  #onServerName(socket: TLSSocket, name: string, proceed: () => void): void {
    const unproven = this.#unproven.get(addressOf(socket));
    if (name !== WAITING_SERVER_NAME || unproven === undefined) {
      proceed();
      return;
    }
    unproven.timeoutMs = QUEUED_HANDSHAKE_TIMEOUT_MS;
    socket.setTimeout(unproven.timeoutMs);
    // Drop the peers' disk positions during the wait, or a thousand callers would each keep a copy of a thousand
    // positions.
    unproven.seen = new Map();
    const leave = this.#options.queue.add(() => {
      unproven.seen = this.#options.seen();
      if (!socket.destroyed) proceed();
    });
    socket.once('close', leave);
  }

  #isWithinRate(address: string): boolean {
    const nowMs = performance.now();
    return (
      this.#perAddress.tryTake(address, nowMs) ||
      this.#inAll.tryTake(nowMs) ||
      this.#options.isPeerAddress(address)
    );
  }

  #release(from: string, unproven: Unproven): void {
    if (this.#unproven.get(from) === unproven) this.#unproven.delete(from);
  }

  #greet(socket: TLSSocket): void {
    const from = addressOf(socket);
    const unproven = this.#unproven.get(from);
    if (unproven === undefined) {
      socket.destroy();
      return;
    }
    const stream = new FrameStream(socket, ANONYMOUS_FRAME_BYTES_MAX);
    const timer = setTimeout(() => stream.destroy(null), unproven.timeoutMs);
    stream.onClose = () => clearTimeout(timer);
    stream.onFrame = (type, body) => {
      if (type !== FRAME.hello) throw new DecodeError(`frame type ${type} before the hello`);
      const hello = decodeHello(body);
      const certificate = socket.getPeerX509Certificate() ?? null;
      const refusal = this.#evaluate(hello, certificate, unproven.seen);
      const own = this.#options.hello();
      const { halted, ...forAnonymous } = own;
      if (refusal === null) {
        const address = canonicalAddress(socket.remoteAddress ?? '');
        if (hello.replica !== null && !this.#options.mayConnect(hello.replica, address))
          return stream.destroy(null);
        clearTimeout(timer);
        this.#release(from, unproven);
        stream.write(FRAME.hello, encodeHello(hello.replica === null ? forAnonymous : own));
        this.#options.open(stream, hello, certificate);
        return;
      }
      this.#options.log('session-refused', { from, claimed: hello.replica, ...explain(hello, refusal) });
      // A halted replica takes no part in Raft, so it does not learn of new members. Send no refusal, or such a member
      // would believe that it was removed.
      if (halted !== undefined && refusal.reason === 'identity') return stream.destroy(null);
      stream.write(FRAME.refused, encodeRefusal(refusal));
      stream.onFrame = () => undefined;
      stream.end();
      if (refusal.reason === 'rolled-back' && hello.replica !== null)
        this.#options.onPeerRolledBack?.(hello.replica);
    };
  }

  #evaluate(hello: Hello, certificate: X509Certificate | null, seen: PeerPositions): Refusal | null {
    const { replica } = hello;
    const own = this.#options.hello();
    if (replica === null) return null;
    if (!timingSafeEqual(hello.contextHash, own.contextHash)) return { reason: 'context' };
    if (certificate === null || replica === own.replica) return { reason: 'identity' };
    if (!this.#options.authenticate(certificate, replica)) return { reason: 'identity' };
    const before = seen.get(replica);
    return before !== undefined && isBehind(hello.position, before)
      ? { reason: 'rolled-back', seen: before }
      : null;
  }
}

function explain({ replica, position }: Hello, refusal: Refusal): Readonly<Record<string, unknown>> {
  const { reason } = refusal;
  if (reason !== 'rolled-back' || replica === null) return { reason };
  return { reason, detail: describeRollback(replica, position, refusal.seen) };
}

/** Hashes the cluster's `context` for the hello frame. The hash tells clusters apart without revealing the context. */
export function hashContext(context: Uint8Array): Uint8Array {
  return createHash('sha256').update('raft context\0').update(context).digest();
}

/** Remote address and port, equal for a TCP socket and the TLS socket on top of it. */
function addressOf(socket: Socket): string {
  return `${socket.remoteAddress} ${socket.remotePort}`;
}

function portOf(address: AddressInfo | string | null): number {
  return typeof address === 'object' && address !== null ? address.port : 0;
}
