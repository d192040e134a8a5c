/**
 * Sessions of callers that are not replicas, for example a host that wants to join. The caller recognises the member by
 * its CA. The member knows nothing about the caller except what its requests prove.
 */

import type { X509Certificate } from 'node:crypto';
import { createSecureContext } from 'node:tls';
import { ANONYMOUS_IDLE_MS, ANONYMOUS_SESSIONS_MAX } from '../limits.ts';
import { dial } from './dial.ts';
import { CONTEXT_HASH_BYTES } from './frame.ts';
import { issuersOf } from './issuers.ts';
import { NO_POSITION } from './rollback-detection.ts';
import { Session } from './session.ts';
import type { FrameStream } from './stream.ts';
import type { Endpoint } from './transport.ts';

export interface AnonymousOptions {
  /**
   * Decides whether to trust the member, before anything is sent. `leaf` is the certificate of the connection.
   * `issuers` are the certificates above it, the nearest first; each has signed the one before.
   */
  readonly verify: (leaf: X509Certificate, issuers: readonly X509Certificate[]) => boolean;
  readonly signal?: AbortSignal;
  /** The local address to connect from. */
  readonly localAddress?: string;
  /** Called when the TCP connection is open, and the handshake begins. */
  readonly onConnect?: () => void;
}

export interface AnonymousSession extends Disposable {
  /** Sends a request and resolves with its answer. Rejects with a TransportError. */
  request(payload: Uint8Array, options?: { readonly signal?: AbortSignal }): Promise<Uint8Array>;
  /** Exports a secret of this TLS connection (RFC 8446, 7.5). The member gets the same value from its `Caller`. */
  exportKeyingMaterial(label: string, length: number): Buffer;
  /** Closes the session and fails open requests. Idempotent. */
  close(): void;
}

/**
 * Connects to a member. Rejects with a TransportError: `unreachable`, `timeout`, or `untrusted` if `verify` returned
 * false.
 */
export async function connectAnonymous(
  endpoint: Endpoint,
  options: AnonymousOptions,
): Promise<AnonymousSession> {
  const session = await dial({
    endpoint,
    // `verify` decides whom to trust. The empty `ca` keeps Node from spending 50 ms on loading its public CAs.
    secureContext: createSecureContext({ ca: [], minVersion: 'TLSv1.3' }),
    localAddress: options.localAddress,
    hello: () => ({ replica: null, contextHash: new Uint8Array(CONTEXT_HASH_BYTES), position: NO_POSITION }),
    trust: (leaf) => options.verify(leaf, issuersOf(leaf)),
    open: (stream) =>
      new Session(stream, {
        replica: null,
        certificate: null,
        dialled: true,
        onMessage: () => undefined,
        writeSequence: () => 0,
        onSeen: () => undefined,
        onRequest: () => Promise.reject(new Error('a joining host does not serve requests')),
      }),
    onConnect: () => options.onConnect?.(),
    signal: options.signal,
  });
  const close = (): void => session.destroy(null);
  return {
    request: (payload, { signal } = {}) => session.request(payload, signal),
    exportKeyingMaterial: (label, length) => session.exportKeyingMaterial(label, length),
    close,
    [Symbol.dispose]: close,
  };
}

export class AnonymousSessions {
  /** Open sessions, oldest first. */
  readonly #sessions = new Set<Session>();

  /**
   * Adds a session, which `open` creates. At ANONYMOUS_SESSIONS_MAX, first closes the oldest idle session; if no
   * session is idle, closes the new stream instead.
   */
  add(stream: FrameStream, open: () => Session): void {
    if (this.#sessions.size >= ANONYMOUS_SESSIONS_MAX) {
      const idle = [...this.#sessions].find((session) => session.idleSinceMs !== null);
      (idle ?? stream).destroy(null);
      if (idle === undefined) return;
      this.#sessions.delete(idle);
    }
    const session = open();
    session.onClose = () => this.#sessions.delete(session);
    this.#sessions.add(session);
  }

  /** Closes sessions without a request for ANONYMOUS_IDLE_MS. */
  tick(nowMs: number): void {
    for (const session of this.#sessions)
      if (session.idleSinceMs !== null && nowMs - session.idleSinceMs > ANONYMOUS_IDLE_MS)
        session.destroy(null);
  }

  close(): void {
    for (const session of this.#sessions) session.destroy(null);
  }
}
