/**
 * Serves `/healthz` and `/readyz` over HTTP with flannel's paths and texts, so that what monitors flanneld can monitor
 * this agent, and `/metrics` for Prometheus. An agent that answers is healthy. It is ready when firewall rules and
 * subnet.env are in place and routes were synchronised once. Request bodies are not read, and connections are not kept.
 */
import { createServer, type RequestListener, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { EXIT, refuse, TsflannelError } from '../errors.ts';
import type { Ip } from '../net/ip.ts';
import { EXPOSITION_TYPE } from './exposition.ts';

/** The time in which a request has to arrive. */
const RECEIVE_TIMEOUT_MS = 5_000;
const CONNECTIONS_MAX = 64;

export interface HealthServer extends AsyncDisposable {
  readonly port: number;
  /** Stops the server. Idempotent. */
  close(): Promise<void>;
}

export interface HealthServerOptions {
  readonly ip: Ip;
  readonly port: number;
  readonly isReady: () => boolean;
  /** The text of `/metrics`. */
  readonly metrics: () => Promise<string>;
}

/** Starts the server. Throws a TsflannelError (exit 1) if it cannot listen at the address. */
export async function serveHealth(options: HealthServerOptions): Promise<HealthServer> {
  const server = createServer(answer(options));
  server.maxConnections = CONNECTIONS_MAX;
  server.requestTimeout = RECEIVE_TIMEOUT_MS;
  server.headersTimeout = RECEIVE_TIMEOUT_MS;
  const { port } = await listen(server, options);
  let closed: Promise<void> | undefined;
  const close = (): Promise<void> => (closed ??= closeServer(server));
  return { port, close, [Symbol.asyncDispose]: close };
}

function answer({ isReady, metrics }: HealthServerOptions): RequestListener {
  return (request, response) => {
    const send = (status: number, body: string, type = 'text/plain; charset=utf-8'): void => {
      response.writeHead(status, { 'content-type': type, connection: 'close' });
      response.end(body);
    };
    if (request.method !== 'GET' && request.method !== 'HEAD') return send(405, 'method not allowed');
    switch (request.url?.split('?')[0]) {
      case '/healthz':
        return send(200, 'flanneld is running');
      case '/readyz':
        return isReady() ? send(200, 'flanneld is ready') : send(503, 'flanneld is not ready yet');
      case '/metrics':
        metrics().then(
          (text) => send(200, text, EXPOSITION_TYPE),
          (error: unknown) => send(500, `the metrics cannot be read: ${String(error)}`),
        );
        return;
      default:
        return send(404, '404 page not found');
    }
  };
}

async function listen(server: Server, { ip, port }: HealthServerOptions): Promise<AddressInfo> {
  return await new Promise((resolve, reject) => {
    server.once('error', (cause) => reject(cannotListen(ip, port, cause)));
    server.listen({ host: ip, port }, () => {
      const address = server.address();
      if (typeof address === 'object' && address !== null) resolve(address);
    });
  });
}

function cannotListen(ip: Ip, port: number, cause: NodeJS.ErrnoException): TsflannelError {
  const reason = cause.code === 'EADDRINUSE' ? 'the port is in use' : cause.message;
  return new TsflannelError(
    refuse(
      'health-port',
      EXIT.failed,
      `Cannot serve /healthz on ${ip} port ${port}: ${reason}.`,
      'Free the port, or choose another --healthz-ip and --healthz-port (0 switches the server off).',
    ),
    { cause },
  );
}

async function closeServer(server: Server): Promise<void> {
  await new Promise<void>((resolve) => {
    server.close(() => resolve());
    server.closeAllConnections();
  });
}
