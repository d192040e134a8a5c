/**
 * Queries the hosts that share a Compose project with this host for digests of the data that their containers write,
 * to detect diverging copies. The responses are used only for warnings, so they stay out of the Raft log, where they
 * would need a new feature level.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Problem } from '../../api/status.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { settlesWithin } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { NONE } from '../../lib/collections/immutable.ts';
import type { Catalog, CatalogHost, Feature } from '../catalog/catalog.ts';
import { type LocalData, type LocalDataReader, NO_LOCAL_DATA } from './local-data.ts';
import type { SecondCopy, SpreadProject } from './misplaced.ts';
import { missedPlacementProblems } from './missed-placement.ts';
import { allSecondCopies, dataDigests, partnerHosts, splitDataProblems } from './split-data.ts';

/** The wait after a change, so that one read or poll covers a burst of changes. */
const GATHER_MS = 1_000;
/** How often all queries are repeated, for failed queries and for the changes that the catalog does not show. */
const REFRESH_MS = 60_000;
/** How long `catchUp` waits for this host's data, and again for the other hosts. */
const READ_WAIT_MS = 500;
/** The most hosts that are queried, so that a project on every host of a fleet causes no flood. */
const QUERIED_HOSTS_MAX = 16;

/** Queries a host for the digests of its data. Resolves with undefined if the host gives no response. */
export type QueryDigests = (host: NodeId, signal: AbortSignal) => Promise<readonly string[] | undefined>;

interface Response {
  /** The host as it was when it was queried. */
  readonly host: CatalogHost;
  readonly digests: readonly string[];
}

export class DataWatch implements Feature {
  readonly #reader: LocalDataReader;
  readonly #query: QueryDigests;
  readonly #reading: Worker;
  readonly #polling: Worker;
  #catalog: Pick<Catalog, 'local' | 'hosts'> = { local: null, hosts: NONE };
  #local: LocalData = NO_LOCAL_DATA;
  #secondCopies: readonly SecondCopy[] = NONE;
  #responses: ReadonlyMap<NodeId, Response> = new Map();
  /** Whether the next poll also queries the hosts that have not changed in the catalog. */
  #repeatsAll = false;

  constructor(reader: LocalDataReader, query: QueryDigests, onError: (error: unknown) => void) {
    this.#reader = reader;
    this.#query = query;
    this.#reading = new Worker({
      run: async (signal) => this.#setLocal(await reader.read(signal)),
      intervalMs: REFRESH_MS,
      onError,
    });
    this.#polling = new Worker({
      run: (signal, isPeriodic) => this.#poll(signal, isPeriodic),
      intervalMs: REFRESH_MS,
      onError,
    });
  }

  get problems(): readonly Problem[] {
    const unplaced = this.#reader.unplaced(this.projects);
    return [
      ...splitDataProblems(this.#catalog, this.#local, (host) => this.#digestsOn(host), unplaced),
      ...missedPlacementProblems(unplaced),
      ...this.#reader.moveProblems(this.#local),
    ];
  }

  /** The projects that `spread` has placed. The array stays the same until this host's data changes. */
  get projects(): readonly SpreadProject[] {
    return this.#local.projects;
  }

  /**
   * This host's stateful services that run where `spread` has not placed them, here or on another host, or that hosts
   * have placed differently. The array stays the same until they change.
   */
  get secondCopies(): readonly SecondCopy[] {
    return this.#secondCopies;
  }

  update(catalog: Catalog): void {
    if (catalog.local !== this.#catalog.local) this.#reading.wake(GATHER_MS);
    this.#catalog = catalog;
    if (this.#partners().some((host) => this.#responses.get(host.nodeId)?.host !== host))
      this.#polling.wake(GATHER_MS);
  }

  /**
   * Reads this host's data and queries the other hosts now, for a command's output. This is needed because no event
   * tells of a new placement by `spread`, or of another host's containers outside the cluster's networks.
   */
  async catchUp(): Promise<void> {
    await settlesWithin(this.#reading.finish(), READ_WAIT_MS);
    if (this.#local.projects.length === 0) return;
    this.#repeatsAll = true;
    await settlesWithin(this.#polling.finish(), READ_WAIT_MS);
  }

  /** The response to another host's query. */
  async digests(): Promise<readonly string[]> {
    await settlesWithin(this.#reading.finish(), READ_WAIT_MS);
    return dataDigests(this.#catalog.local ?? NONE, this.#local);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#reading.close(), this.#polling.close()]);
  }

  #digestsOn(host: NodeId): readonly string[] {
    return this.#responses.get(host)?.digests ?? NONE;
  }

  #setLocal(local: LocalData): void {
    if (isDeepStrictEqual(local, this.#local)) return;
    this.#local = local;
    this.#findSecondCopies();
    this.#repeatsAll = true;
    this.#polling.wake(GATHER_MS);
  }

  #findSecondCopies(): void {
    const found = allSecondCopies(this.#catalog.hosts, this.#local.projects, (host) => this.#digestsOn(host));
    if (!isDeepStrictEqual(found, this.#secondCopies)) this.#secondCopies = found;
  }

  #partners(): readonly CatalogHost[] {
    return partnerHosts(this.#catalog, this.#local).slice(0, QUERIED_HOSTS_MAX);
  }

  async #poll(signal: AbortSignal, isPeriodic: boolean): Promise<void> {
    const repeatsAll = isPeriodic || this.#repeatsAll;
    this.#repeatsAll = false;
    const responseOf = async (host: CatalogHost): Promise<Response> => {
      const known = this.#responses.get(host.nodeId);
      if (known?.host === host && !repeatsAll) return known;
      const digests = await this.#query(host.nodeId, signal);
      return { host, digests: digests ?? known?.digests ?? NONE };
    };
    const responses = await Promise.all(this.#partners().map(responseOf));
    this.#responses = new Map(responses.map((response) => [response.host.nodeId, response]));
    this.#findSecondCopies();
  }
}
