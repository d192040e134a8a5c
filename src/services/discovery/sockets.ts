/** Keeps a discovery socket open for each network that shares labels, and restores one that is deleted. */
import type { IncomingMessage, ServerResponse } from 'node:http';
import { type NamedNetwork, sharesLabels } from '../../cluster/state/networks/named-network.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { pollUntil } from '../../lib/async/poll.ts';
import { createGuard } from '../../lib/async/supervisor.ts';
import { Worker } from '../../lib/async/worker.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { type HttpServer, serveHttp } from '../../lib/http-server.ts';
import { ApiServer } from './api-server.ts';
import type { Container } from './documents.ts';
import { openSocket, removeSocket, socketIdentity } from './listening-socket.ts';

export interface DiscoverySocketsOptions {
  readonly runDir: string;
  /**
   * Resolves when the catalog has caught up. Requests wait for this, because an outdated container list could lack
   * routes, so it must resolve soon.
   */
  readonly informed: Promise<void>;
  readonly onError: (error: unknown) => void;
}

interface Listener {
  readonly http: HttpServer;
  /** The `socketIdentity` of the socket file when it was opened. */
  readonly file: string | null;
}

/** How often the socket files are checked. */
const CHECK_MS = 2_000;
/** At shutdown, the sockets close once no request has come for QUIET_MS, or at the latest after DRAIN_MS. */
const QUIET_MS = 250;
const DRAIN_MS = 1_000;

export class DiscoverySockets implements AsyncDisposable {
  readonly #options: DiscoverySocketsOptions;
  readonly #worker: Worker;
  /** The APIs that should be served, by the name of the network. */
  #apis = new Map<string, ApiServer>();
  /** The open sockets, by the name of the network. */
  readonly #listeners = new Map<string, Listener>();
  readonly #guard = createGuard();
  #requestedAtMs = 0;

  constructor(options: DiscoverySocketsOptions) {
    this.#options = options;
    this.#worker = new Worker({ run: () => this.#reconcile(), onError: options.onError });
  }

  /** Why a socket cannot be opened; null if all are open. */
  get error(): unknown {
    return this.#worker.error;
  }

  /**
   * Sets the networks and their containers, which open sockets serve at once. `containers` is null while the
   * cluster's state is unknown.
   */
  update(networks: readonly NamedNetwork[], containers: readonly Container[] | null): void {
    const byNetwork = groupBy(containers ?? [], ({ network }) => network);
    const apis = new Map<string, ApiServer>();
    for (const network of networks.filter(sharesLabels)) {
      const api = this.#apis.get(network.name) ?? new ApiServer();
      api.update(network, containers === null ? null : (byNetwork.get(network.id) ?? []));
      apis.set(network.name, api);
    }
    for (const [name, api] of this.#apis) {
      if (!apis.has(name)) api.close();
    }
    this.#apis = apis;
    this.#worker.wake();
  }

  /** Resolves when the sockets of the last update exist, or `error` says why not. */
  flush(): Promise<void> {
    return this.#worker.finish();
  }

  /** Closes the sockets, and leaves their files to the next agent. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#worker.close();
    // Let clients finish their requests first: Traefik drops a container that it cannot inspect.
    await pollUntil(() => performance.now() - this.#requestedAtMs >= QUIET_MS, deadline(DRAIN_MS));
    await Promise.all([...this.#listeners.values()].map(({ http }) => http.close()));
  }

  async #reconcile(): Promise<void> {
    const names = new Set([...this.#listeners.keys(), ...this.#apis.keys()]);
    const results = await Promise.allSettled([...names].map((name) => this.#reconcileSocket(name)));
    const failure = results.find((result) => result.status === 'rejected');
    if (failure !== undefined) throw failure.reason;
    if (this.#listeners.size > 0) this.#worker.wake(CHECK_MS);
  }

  async #reconcileSocket(name: string): Promise<void> {
    const { runDir } = this.#options;
    const listener = this.#listeners.get(name);
    if (listener !== undefined) {
      const isIntact = listener.file !== null && listener.file === socketIdentity(runDir, name);
      if (isIntact && this.#apis.has(name)) return;
      this.#listeners.delete(name);
      await listener.http.close();
    }
    if (this.#apis.has(name)) await this.#listen(name);
    else removeSocket(runDir, name);
  }

  async #listen(name: string): Promise<void> {
    const { runDir } = this.#options;
    const socket = { fd: openSocket(runDir, name), exclusive: true };
    const file = socketIdentity(runDir, name);
    const http = await serveHttp(socket, (request, response) =>
      this.#guard(() => this.#serve(name, request, response)),
    );
    this.#listeners.set(name, { http, file });
  }

  async #serve(name: string, request: IncomingMessage, response: ServerResponse): Promise<void> {
    this.#requestedAtMs = performance.now();
    // Disconnect a client that pipelines requests. No Docker client does, and one packet could hold thousands of them.
    const isPipelined = response.socket === null;
    if (isPipelined) {
      request.socket.destroy();
      return;
    }
    await this.#options.informed;
    const api = this.#apis.get(name);
    if (api === undefined) response.destroy();
    else await api.handle(request, response);
  }
}
