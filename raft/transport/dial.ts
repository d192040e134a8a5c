/**
 * Connects to a replica and exchanges hellos, the first frame from each side. A TLS 1.3 client counts as connected
 * before the server has checked the client's certificate, so only the server's hello shows that we were accepted. We
 * send nothing before `trust` has checked the server's certificate.
 *
 * Certificates are verified by their keys and never by their dates, because a wrong clock must not split the cluster.
 * That is why Node's own verification is off.
 */
import type { X509Certificate } from 'node:crypto';
import { connect, type SecureContext, type TLSSocket } from 'node:tls';
import {
  HANDSHAKE_TIMEOUT_MS,
  MAX_FRAME_BYTES,
  QUEUED_HANDSHAKE_TIMEOUT_MS,
  SESSION_PING_MS,
} from '../limits.ts';
import { DecodeError } from '../storage/bytes.ts';
import { TransportError, type TransportErrorCode } from './errors.ts';
import {
  decodeHello,
  decodeRefusal,
  describeRefusal,
  encodeHello,
  FRAME,
  type Hello,
  type Refusal,
} from './frame.ts';
import { WAITING_SERVER_NAME } from './handshake-queue.ts';
import { FrameStream } from './stream.ts';
import type { Endpoint } from './transport.ts';

export interface DialOptions<T> {
  readonly endpoint: Endpoint;
  /** The TLS context. Contains our key and certificate, unless the session is anonymous. */
  readonly secureContext: SecureContext;
  readonly localAddress?: string | undefined;
  /** Whether to offer to wait in the server's HandshakeQueue. */
  readonly waitsItsTurn?: boolean;
  /**
   * Returns our hello, and is called just before sending it. The server compares the disk position in the hello with
   * the position it knew when we connected, so a hello built earlier could make our disk look rolled back.
   */
  readonly hello: () => Hello;
  /** Decides whether the server is the expected one, before anything is sent. */
  readonly trust: (certificate: X509Certificate) => boolean;
  /** Takes over the stream. Throws a DecodeError or TransportError if the server's hello is not acceptable. */
  readonly open: (stream: FrameStream, hello: Hello, certificate: X509Certificate) => T;
  /** Called when the TCP connection is open, and the handshake begins. */
  readonly onConnect?: () => void;
  /** Called if the expected server refuses us. */
  readonly onRefusal?: (refusal: Refusal) => void;
  readonly signal?: AbortSignal | undefined;
}

/** Connects to a replica and exchanges hellos. On failure closes the socket and rejects with a TransportError. */
export function dial<T>(options: DialOptions<T>): Promise<T> {
  const { endpoint, hello, signal } = options;
  const where = describeEndpoint(endpoint);
  return new Promise((resolve, reject) => {
    if (signal?.aborted === true) {
      reject(
        new TransportError('timeout', `the connection to ${where} was aborted`, { cause: signal.reason }),
      );
      return;
    }
    const stream = new FrameStream(connectSocket(options), MAX_FRAME_BYTES);
    const settle = (): void => {
      clearTimeout(timer);
      signal?.removeEventListener('abort', abort);
    };
    const fail = (code: TransportErrorCode, why: string, cause?: unknown): void => {
      settle();
      stream.onFrame = () => undefined;
      stream.onClose = () => undefined;
      stream.destroy(null);
      reject(new TransportError(code, `${where}: ${why}`, { cause }));
    };
    const abort = (): void => fail('timeout', 'the connection was aborted', signal?.reason);
    const expire = (): void => fail('unreachable', 'timed out');
    let timer = setTimeout(expire, HANDSHAKE_TIMEOUT_MS);
    if (options.waitsItsTurn) {
      stream.socket.once('connect', () => {
        clearTimeout(timer);
        timer = setTimeout(expire, QUEUED_HANDSHAKE_TIMEOUT_MS);
        // TCP keepalive ends the wait in the server's queue if the server's host has vanished or restarted.
        stream.socket.setKeepAlive(true, SESSION_PING_MS);
      });
    }
    signal?.addEventListener('abort', abort, { once: true });
    stream.onClose = (error) => fail('unreachable', 'the connection failed', error);
    stream.onFrame = (type, body) => {
      try {
        if (type === FRAME.refused && certificate !== undefined) {
          const refusal = decodeRefusal(body);
          fail('untrusted', describeRefusal(refusal));
          if (refusal !== null) options.onRefusal?.(refusal);
          return;
        }
        if (type !== FRAME.hello) throw new DecodeError(`frame type ${type} before the hello`);
        if (certificate === undefined) throw new DecodeError('the peer sent its hello too early');
        const opened = options.open(stream, decodeHello(body), certificate);
        settle();
        if (options.waitsItsTurn) stream.socket.setKeepAlive(false);
        resolve(opened);
      } catch (error) {
        if (!(error instanceof DecodeError || error instanceof TransportError)) throw error;
        const isRejected = error instanceof TransportError;
        fail('untrusted', isRejected ? error.message : 'its hello is not valid', error);
      }
    };
    // Keep the server's certificate, because Node returns it only once.
    let certificate: X509Certificate | undefined;
    stream.socket.once('connect', () => options.onConnect?.());
    stream.socket.once('secureConnect', () => {
      certificate = stream.socket.getPeerX509Certificate();
      if (certificate !== undefined && options.trust(certificate))
        stream.write(FRAME.hello, encodeHello(hello()));
      else fail('untrusted', 'it does not have the expected key');
    });
  });
}

function connectSocket({
  endpoint,
  secureContext,
  localAddress,
  waitsItsTurn,
}: DialOptions<unknown>): TLSSocket {
  return connect({
    host: endpoint.host,
    port: endpoint.port,
    secureContext,
    rejectUnauthorized: false,
    ...(waitsItsTurn && { servername: WAITING_SERVER_NAME }),
    ...(localAddress === undefined ? {} : { localAddress }),
  });
}

function describeEndpoint({ host, port }: Endpoint): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}
