/**
 * A small application for the tests of services: nginx with a plain `proxy_pass` in front of the service `backend`, whose
 * replicas are nginx too and respond with the name of their host. Debian's nginx runs with this machine's libraries.
 */
import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as delay } from 'node:timers/promises';
import type { Namespace } from '../lab/namespace.ts';
import { open } from '../lab/sockets.ts';

export const NGINX = '/var/cache/tsflannel-nginx/bookworm/usr/sbin/nginx';
const MOUNTS = ['/usr', '/lib', '/lib64', '/etc/passwd', '/etc/group'].filter(existsSync);
/** How long a request may take before it counts as failed. It allows for a busy machine. */
const REQUEST_MS = 20_000;

/** Compose replaces `$$` by `$`. */
const SERVE = `
  echo "daemon off; master_process off; user root; pid /pid; events {}
    http { access_log /log; server { listen $$1; location / { $$2; } } }" >/conf
  /nginx -e stderr -c /conf & nginx=$$!
  # A replica that drains keeps serving until it has had no request for a second.
  drain() { while [ -s /log ]; do : >/log; sleep 1; done; }
  trap '[ "$$DRAINS" = no ] || drain; kill -QUIT $$nginx; wait $$nginx; exit' TERM
  wait`;

function server(port: number, action: string): object {
  return {
    image: 'busybox',
    command: ['sh', '-c', SERVE, 'sh', `${port}`, action],
    volumes: [...MOUNTS.map((path) => `${path}:${path}:ro`), `${NGINX}:/nginx:ro`],
    tmpfs: ['/var/lib/nginx'],
    networks: ['shop'],
  };
}

/**
 * Writes compose.yaml. Its commands need `HOST`. They take `DRAINS=no` for replicas that close their port at once, and
 * `PREFER_LOCAL` for that label.
 */
export function writeShop(directory: string): void {
  if (!existsSync(NGINX))
    throw new Error(`${NGINX} is missing; run deploy/verify.sh --full, which fetches it`);
  const services = {
    proxy: server(80, 'proxy_pass http://backend:3000'),
    api: {
      ...server(3000, `return 200 '\${HOST} $$remote_addr'`),
      environment: ['DRAINS'],
      labels: { 'io.tsflannel.service': 'backend', 'io.tsflannel.prefer-local': `\${PREFER_LOCAL:-}` },
    },
    // It takes the addresses that replicas have left.
    unrelated: server(3000, 'return 200 unrelated'),
  };
  const file = { name: 'shop', services, networks: { shop: { external: true } } };
  writeFileSync(join(directory, 'compose.yaml'), JSON.stringify(file, null, 2));
}

/** The words of the response to one request, or else one entry that says what went wrong. */
export async function request(
  from: Namespace,
  address: string,
  port: number,
  timeoutMs: number = REQUEST_MS,
  path = '/',
): Promise<readonly string[]> {
  const socket = open(from, address, port);
  socket.setTimeout(timeoutMs, () => socket.destroy(new Error('timeout')));
  socket.write(`GET ${path} HTTP/1.0\r\n\r\n`);
  const response = await text(socket).catch((error) => `${error.code ?? error.message}`);
  const [head = '', body = ''] = response.split('\r\n\r\n');
  return /^HTTP\/1\.[01] 200/.test(head) ? body.split(' ') : [head.split('\r\n')[0] || 'empty response'];
}

/** A client that sends one request after the other to the proxy. */
export class Load implements AsyncDisposable {
  /** The host of each replica that has responded, or what went wrong. */
  readonly results: string[] = [];
  readonly #running: Promise<void>;
  #isStopped = false;

  constructor(proxy: Namespace, pauseMs: number, port = 80) {
    this.#running = (async () => {
      while (!this.#isStopped) {
        this.results.push((await request(proxy, '127.0.0.1', port))[0] ?? '');
        if (pauseMs > 0) await delay(pauseMs);
      }
    })();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isStopped = true;
    await this.#running;
  }
}
