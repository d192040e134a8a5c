/** Discovery for proxies: serves the catalog as a Docker API for each network that shares labels. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { currentSupervisor, supervise } from '../../lib/async/supervisor.ts';
import { Worker } from '../../lib/async/worker.ts';
import { messageOf } from '../../lib/errors.ts';
import type { Catalog, Feature } from '../catalog/catalog.ts';
import type { DiscoverySockets, DiscoverySocketsOptions } from './sockets.ts';
import { type VisibleContainers, visibleContainers } from './visible-containers.ts';

export type DiscoveryOptions = Pick<DiscoverySocketsOptions, 'runDir' | 'onError'>;

export class Discovery implements Feature {
  readonly #options: DiscoveryOptions;
  readonly #worker: Worker;
  /**
   * Resolves once the sockets have an up-to-date catalog. Just after a start, the catalog may be incomplete, and
   * serving it could make proxies drop routes.
   */
  readonly #informed = Promise.withResolvers<void>();
  readonly #supervisor = currentSupervisor();
  #catalog: Catalog | null = null;
  #visible: VisibleContainers | undefined;
  /** The sockets. Null until a network shares labels, so that the HTTP server is loaded only where it is needed. */
  #sockets: DiscoverySockets | null = null;

  constructor(options: DiscoveryOptions) {
    this.#options = options;
    this.#worker = new Worker({ run: () => this.#serve(), onError: options.onError });
  }

  get problems(): readonly Problem[] {
    const error = this.#worker.error ?? this.#sockets?.error ?? null;
    return error === null ? [] : [problem('discovery-unavailable', { reason: messageOf(error) })];
  }

  update(catalog: Catalog): void {
    this.#catalog = catalog;
    this.#worker.wake();
  }

  /** Resolves when the sockets exist and serve the last catalog, or `problems` says why not. False if they may serve an older catalog. */
  async flush(): Promise<boolean> {
    await this.#worker.finish();
    await this.#sockets?.flush();
    return this.#worker.error === null;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#worker.close();
    await this.#sockets?.[Symbol.asyncDispose]();
  }

  async #serve(): Promise<void> {
    if (this.#sockets === null && this.#catalog?.settings.sharingNetworks.length) {
      const { DiscoverySockets } = await import('./sockets.ts');
      supervise(this.#supervisor, () => {
        this.#sockets = new DiscoverySockets({ ...this.#options, informed: this.#informed.promise });
      });
    }
    if (this.#sockets === null || this.#catalog === null) return;
    const { hosts, settings, knowsCluster, isCaughtUp } = this.#catalog;
    this.#visible = visibleContainers(hosts, this.#visible);
    this.#sockets.update(settings.sharingNetworks, knowsCluster ? this.#visible.containers : null);
    if (isCaughtUp) this.#informed.resolve();
  }
}
