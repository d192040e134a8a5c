/**
 * Queries the hosts that share a Compose project with this host for the data that they write. Only a warning depends on the
 * responses, so they stay out of the log, where they would need a feature level.
 */
import type { Problem } from '../../api/status.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { NONE } from '../../lib/immutable.ts';
import { Worker } from '../../lib/worker.ts';
import type { Catalog, CatalogHost, Feature } from '../catalog/catalog.ts';
import { partnerHosts, splitDataProblems } from './split-data.ts';

/** How long changes gather. */
const GATHER_MS = 1_000;
/** How often all queries are repeated, for failed queries and for the changes that the catalog does not show. */
const REFRESH_MS = 60_000;
/** The most hosts that are queried, so that a project on every host of a fleet causes no flood. */
const QUERIED_HOSTS_MAX = 16;

/** Resolves with undefined if the host gives no response. */
export type QueryDigests = (host: NodeId, signal: AbortSignal) => Promise<readonly string[] | undefined>;

interface Response {
  /** The host as it was when it was queried. */
  readonly host: CatalogHost;
  readonly digests: readonly string[];
}

export class DataWatch implements Feature {
  readonly #query: QueryDigests;
  readonly #worker: Worker;
  #catalog: Pick<Catalog, 'local' | 'hosts'> = { local: null, hosts: NONE };
  #responses: ReadonlyMap<NodeId, Response> = new Map();

  constructor(query: QueryDigests, onError: (error: unknown) => void) {
    this.#query = query;
    this.#worker = new Worker({
      run: (signal, isPeriodic) => this.#poll(signal, isPeriodic),
      intervalMs: REFRESH_MS,
      onError,
    });
  }

  get problems(): readonly Problem[] {
    return splitDataProblems(this.#catalog, (host) => this.#responses.get(host)?.digests ?? NONE);
  }

  update(catalog: Catalog): void {
    this.#catalog = catalog;
    if (this.#partners().some((host) => this.#responses.get(host.nodeId)?.host !== host))
      this.#worker.wake(GATHER_MS);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  #partners(): readonly CatalogHost[] {
    return partnerHosts(this.#catalog).slice(0, QUERIED_HOSTS_MAX);
  }

  async #poll(signal: AbortSignal, repeatsAll: boolean): Promise<void> {
    const responseOf = async (host: CatalogHost): Promise<Response> => {
      const known = this.#responses.get(host.nodeId);
      if (known?.host === host && !repeatsAll) return known;
      const digests = await this.#query(host.nodeId, signal);
      return { host, digests: digests ?? known?.digests ?? NONE };
    };
    const responses = await Promise.all(this.#partners().map(responseOf));
    this.#responses = new Map(responses.map((response) => [response.host.nodeId, response]));
  }
}
