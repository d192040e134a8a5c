/**
 * Serves `/healthz` and `/readyz` over HTTP with flannel's paths and texts, so that monitoring for flanneld works with
 * this agent, and `/metrics` for Prometheus. An agent that answers is healthy. It is ready when firewall rules and
 * subnet.env are in place and routes were synchronised once. Request bodies are not read, and connections are not kept.
 */
import type { RequestListener } from 'node:http';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { type HttpServer, listenFailure, serveHttp } from '../../lib/http-server.ts';
import type { Ip } from '../../lib/net/ip.ts';

const PROMETHEUS_TYPE = 'text/plain; version=0.0.4; charset=utf-8';

export interface HealthServerOptions {
  readonly ip: Ip;
  readonly port: number;
  readonly isReady: () => boolean;
  /** Whether no peer has replied yet. That fails `/readyz?peer`, the readiness probe of a Kubernetes node. */
  readonly awaitsFirstReply?: () => boolean;
  /** The text of `/metrics`. */
  readonly metrics: () => Promise<string>;
}

/** Starts the server. Throws a TsflannelError (exit 1) if it cannot listen at the address. */
export async function serveHealth(options: HealthServerOptions): Promise<HttpServer> {
  const { ip, port } = options;
  return await serveHttp({ host: ip, port }, answer(options)).catch((cause: Error) => {
    const text = `Cannot serve /healthz on ${ip} port ${port}: ${listenFailure(cause)}.`;
    const fix = 'Free the port, or choose another --healthz-ip and --healthz-port (0 disables the server).';
    throw TsflannelError.of('health-port', EXIT.failed, text, fix, { cause });
  });
}

function answer({ isReady, awaitsFirstReply, metrics }: HealthServerOptions): RequestListener {
  return (request, response) => {
    const send = (status: number, body: string, type = 'text/plain; charset=utf-8'): void => {
      response.writeHead(status, { 'content-type': type, connection: 'close' });
      response.end(body);
    };
    if (request.method !== 'GET' && request.method !== 'HEAD') return send(405, 'method not allowed');
    const [path, query] = request.url?.split('?') ?? [];
    switch (path) {
      case '/healthz':
        return send(200, 'flanneld is running');
      case '/readyz':
        if (!isReady()) return send(503, 'flanneld is not ready yet');
        if (new URLSearchParams(query).has('peer') && awaitsFirstReply?.())
          return send(503, 'no peer has replied since the agent started');
        return send(200, 'flanneld is ready');
      case '/metrics':
        metrics().then(
          (text) => send(200, text, PROMETHEUS_TYPE),
          (error: unknown) => send(500, `the metrics cannot be read: ${String(error)}`),
        );
        return;
      default:
        return send(404, '404 page not found');
    }
  };
}
