/**
 * Fetches a host's containers after they have changed, so that reports still know them once the host is off. The
 * catalog (the live view of all hosts' containers) cannot serve for that: a shutdown stops the containers first, which
 * removes them from it.
 *
 * The lists are only shown, and no packet depends on them. They stay out of the Raft log: storing them there would need
 * a quorum and an upgrade of all hosts, and would show learners what only voters may see.
 */
import { TokenBuckets } from '../../../../raft/token-bucket.ts';
import type { Problem } from '../../../api/status.ts';
import type { QueryOf } from '../../../cluster/rpc/queries/registry.ts';
import {
  CONTAINER_BYTES_MAX,
  type ContainerReport,
  withinBytes,
} from '../../../cluster/rpc/queries/reports.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { MEMBERS_MAX } from '../../../config/limits.ts';
import { createGuard, unlessBug } from '../../../lib/async/supervisor.ts';
import { Worker } from '../../../lib/async/worker.ts';
import { NONE } from '../../../lib/collections/immutable.ts';
import type { Catalog, CatalogHost, Feature } from '../../../services/catalog/catalog.ts';
import { forLearners } from './container-list.ts';
import { type LastList, nextList, type ReportedList } from './last-list.ts';
import { LastListStore } from './last-list-store.ts';

export interface LastListOptions {
  readonly nodeId: NodeId;
  readonly directory: string;
  /** Whether this host is a voter; undefined while it has no replica. */
  readonly isVoter: () => boolean | undefined;
  /** Queries a host for its containers. Resolves with undefined if the host gives no report. */
  readonly query: (
    host: NodeId,
    query: QueryOf<'containers' | 'all-containers'>,
    signal: AbortSignal,
  ) => Promise<ContainerReport | undefined>;
  readonly onError: (error: unknown) => void;
}

/**
 * The largest cluster in which a learner keeps all lists. In a larger one it keeps only its own, because voters have to
 * forward its queries.
 */
const HOSTS_FOR_LEARNERS_MAX = 16;
/** How long changes are collected before a fetch. With FETCHES_MAX, this bounds the rate of queries. */
const GATHER_MS = 300;
const FETCHES_MAX = 4;
/** The rate limit for fetches from one host. The burst keeps up with a deployment, but a crash loop is throttled. */
const HOST_RATE = { burst: 40, intervalMs: 10_000 };
/** The size limit of all lists as JSON. A list that exceeds its host's share is not kept. */
const LISTS_BYTES_MAX: number = 32 << 20;
/** The interval at which the hosts are queried in turn, for the changes that the catalog does not show. */
const TURN_MS = 15_000;

export class LastListKeeper implements Feature {
  readonly problems: readonly Problem[] = NONE;
  readonly #options: LastListOptions;
  readonly #store: LastListStore;
  readonly #fetcher: Worker;
  readonly #turns: Worker;
  readonly #guard = createGuard();
  readonly #due = new Set<NodeId>();
  readonly #underWay = new Set<NodeId>();
  readonly #rates = new TokenBuckets({ ...HOST_RATE, keysMax: MEMBERS_MAX });
  /**
   * The hosts whose drain this agent has observed, until their next list arrives. Only that list shows what ran at the
   * drain; a later list may be from after a reboot.
   */
  readonly #justDrained = new Set<NodeId>();
  /** The hosts whose lists are kept; none until the catalog is complete. */
  #hosts: ReadonlyMap<NodeId, CatalogHost> = new Map();
  #turn = 0;

  constructor(options: LastListOptions) {
    const { directory, onError } = options;
    this.#options = options;
    this.#store = new LastListStore(directory, onError);
    this.#fetcher = new Worker({ run: (signal) => this.#fetchDue(signal), onError });
    this.#turns = new Worker({ run: async () => this.#takeTurn(), intervalMs: TURN_MS, onError });
  }

  /** The last list of a host. A learner gets only what learners may see, even if it stored the list as a voter. */
  get(host: NodeId): LastList | undefined {
    const list = this.#store.lists.get(host);
    if (list === undefined || this.#seesAllOf(host)) return list;
    return { ...list, containers: forLearners(list.containers), ranAtDrain: null };
  }

  /** Stores the container list that a host has just reported. */
  remember(host: NodeId, reported: ReportedList): void {
    const before = this.#store.lists.get(host);
    if (before === undefined && !this.#hosts.has(host)) return;
    if (reported.version !== before?.version && !this.#hasRoomFor(reported)) {
      this.#store.delete(host);
      return;
    }
    const isJustDrained = this.#justDrained.delete(host);
    this.#store.set(host, nextList(before, reported, isJustDrained, Date.now()));
    if (isJustDrained) this.#store.saveNow();
  }

  update({ knowsCluster, isCaughtUp, hosts }: Catalog): void {
    const isVoter = this.#options.isVoter();
    if (!knowsCluster || !isCaughtUp || isVoter === undefined) return;
    const keepsAll = isVoter || hosts.length <= HOSTS_FOR_LEARNERS_MAX;
    const kept = keepsAll ? hosts : hosts.filter(({ isOwn }) => isOwn);
    for (const host of kept) this.#follow(this.#hosts.get(host.nodeId), host);
    this.#hosts = new Map(kept.map((host) => [host.nodeId, host]));
    for (const host of this.#store.lists.keys()) if (!this.#hosts.has(host)) this.#store.delete(host);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#turns.close(), this.#fetcher.close()]);
    await this.#store[Symbol.asyncDispose]();
  }

  #follow(before: CatalogHost | undefined, host: CatalogHost): void {
    if (host === before) return;
    const { nodeId, isDrained, containers, ownedNames } = host;
    const list = this.#store.lists.get(nodeId);
    const isLost = host.liveness === 'lost';
    if (list?.ranAtDrain && !isDrained) this.#store.set(nodeId, { ...list, ranAtDrain: null });
    if (isDrained && before?.isDrained === false) this.#justDrained.add(nodeId);
    if (!isDrained || isLost) this.#justDrained.delete(nodeId);
    if (isLost) this.#store.saveNow();

    const hasContainers = containers.length > 0 || ownedNames.length > 0 || Boolean(list?.containers.length);
    // Fetch at once after a drain: the host may be shut down as soon as `drain` has returned.
    if (this.#justDrained.has(nodeId)) this.#request(host, 0);
    else if (hasContainers) this.#request(host, GATHER_MS);
  }

  #hasRoomFor({ containers }: ReportedList): boolean {
    return JSON.stringify(containers).length <= LISTS_BYTES_MAX / this.#hosts.size;
  }

  #takeTurn(): void {
    const hosts = [...this.#hosts.values()];
    this.#turn += 1;
    const host = hosts[this.#turn % hosts.length];
    if (host !== undefined) this.#request(host, 0);
  }

  #request({ nodeId, liveness }: CatalogHost, delayMs: number): void {
    if (liveness === 'lost' || liveness === 'agent-gone') return;
    this.#due.add(nodeId);
    this.#fetcher.wake(delayMs);
  }

  /**
   * Starts the fetches that are due. Does not wait for the responses, so that a host which has just gone down delays no
   * other.
   */
  async #fetchDue(signal: AbortSignal): Promise<void> {
    await this.#store.loaded;
    const nowMs = performance.now();
    const mayFetch = (host: NodeId): boolean =>
      !this.#underWay.has(host) && (this.#justDrained.has(host) || this.#rates.waitMs(host, nowMs) === 0);
    for (const host of [...this.#due].filter(mayFetch).slice(0, FETCHES_MAX)) {
      this.#rates.tryTake(host, nowMs);
      this.#due.delete(host);
      this.#underWay.add(host);
      const fetching = this.#fetch(host, signal).finally(() => this.#underWay.delete(host));
      this.#guard(() => fetching.catch(unlessBug(this.#options.onError)));
    }
    if (this.#due.size > 0) this.#fetcher.wake(GATHER_MS);
  }

  async #fetch(host: NodeId, signal: AbortSignal): Promise<void> {
    const before = this.#store.lists.get(host);
    const method = this.#seesAllOf(host) ? 'all-containers' : 'containers';
    const response = await this.#options.query(host, { method, known: before?.version ?? null }, signal);
    if (!response?.isKnown) return;
    const { version, containers, removed = [] } = response;
    if (containers !== null)
      this.remember(host, {
        version,
        containers: withinBytes([...containers, ...removed], CONTAINER_BYTES_MAX),
      });
    else if (before !== undefined && before.version === this.#store.lists.get(host)?.version)
      this.remember(host, before);
  }

  #seesAllOf(host: NodeId): boolean {
    return host === this.#options.nodeId || this.#options.isVoter() === true;
  }
}
