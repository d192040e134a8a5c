/**
 * The HTTP server behind the control socket, the health port and `tsflannel ui`. It limits connections and the time to
 * receive a request, and closes without waiting for clients.
 */
import { once } from 'node:events';
import { createServer, type RequestListener } from 'node:http';
import type { ListenOptions } from 'node:net';
import { isSystemError, messageOf } from './errors.ts';

/** The time in which a request has to arrive. It does not limit the time for the answer. */
const RECEIVE_TIMEOUT_MS = 5_000;
/** The limit for open connections. Each caller that waits for an answer keeps one open. */
const CONNECTIONS_MAX = 64;

export interface HttpServer extends AsyncDisposable {
  /** The TCP port that the server listens on; 0 for a unix socket. */
  readonly port: number;
  /** Ends all connections and stops listening. Idempotent. */
  close(): Promise<void>;
}

/** Starts a server, which takes over the descriptor `fd` of a bound socket. Rejects if it cannot listen. */
export async function serveHttp(
  at: ListenOptions | { readonly fd: number },
  listener: RequestListener,
): Promise<HttpServer> {
  const server = createServer(listener);
  server.maxConnections = CONNECTIONS_MAX;
  server.requestTimeout = RECEIVE_TIMEOUT_MS;
  server.headersTimeout = RECEIVE_TIMEOUT_MS;
  // A connection that cannot be accepted, as when file descriptors run out, must not end the process.
  server.on('error', () => undefined);
  await once(server.listen(at), 'listening');
  const address = server.address();
  let closed: Promise<void> | undefined;
  const close = (): Promise<void> =>
    (closed ??= new Promise((resolve) => {
      server.close(() => resolve());
      server.closeAllConnections();
    }));
  return {
    port: typeof address === 'string' ? 0 : (address?.port ?? 0),
    close,
    [Symbol.asyncDispose]: close,
  };
}

/** Why `serveHttp` could not listen on a TCP port, for a message. */
export function listenFailure(cause: unknown): string {
  return isSystemError(cause, 'EADDRINUSE') ? 'the port is in use' : messageOf(cause);
}
