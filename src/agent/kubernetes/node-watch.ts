/**
 * Keeps a copy of all Nodes: lists them, then follows a watch from the list's version. Only a complete list or an event
 * changes the copy, so no failure of the API server removes a Node from it. The first list comes from the server's cache,
 * which spares etcd when all agents start together.
 */
import { isDeepStrictEqual } from 'node:util';
import { KUBE_NODES_MAX } from '../../config/limits.ts';
import { pause } from '../../lib/async/poll.ts';
import {
  anyObject,
  array,
  number,
  oneOf,
  openObject,
  optional,
  string,
  text,
} from '../../lib/text/strict-json.ts';
import { type ApiClient, ApiError, QuietWatch, ResponseTooLong } from './api/client.ts';
import { retryPauseMs } from './api/retry.ts';
import { type KubeNode, parseNode } from './node-object.ts';

const PAGE_NODES = 250;
const PAGES_MAX = 1_000;
/**
 * The size limit of a list from the server's cache, which ignores the page size. Parsing takes several times a
 * response's size in memory.
 */
const CACHED_LIST_BYTES_MAX = 16 << 20;
/**
 * The timeout of a watch, which is multiplied by a random factor from 1 to 2. Reconnecting spreads the watches over
 * all API servers.
 */
const WATCH_SECONDS = 300;
/** How long a watch must last to reset the backoff. */
const STABLE_MS = 1_000;
const HTTP_GONE = 410;
/** The status of a timeout. The server also sends it for a version from the future, as after a restore of etcd. */
const HTTP_TIMEOUT = 504;

const resourceVersion = text(/^[!-~]{1,128}$/);
const listMetadata = openObject({ resourceVersion, continue: optional(text(/^[!-~]{0,4096}$/)) });
const envelope = openObject({
  type: oneOf('ADDED', 'MODIFIED', 'DELETED', 'BOOKMARK', 'ERROR'),
  object: anyObject,
});
const versioned = openObject({ metadata: openObject({ resourceVersion }) });
const errorStatus = openObject({ code: number, message: optional(string) });

interface NodeEvent {
  readonly version: string;
  /** The Node that has changed; null for a bookmark, which only advances the version. */
  readonly node: KubeNode | null;
  readonly isDeleted: boolean;
}

interface NodeList {
  readonly nodes: Map<string, KubeNode>;
  readonly version: string;
}

/** Decides whether a list from the server's cache, which may be of any age, can be used. */
export type CachedListCheck = (nodes: ReadonlyMap<string, KubeNode>) => boolean;

export class NodeWatch {
  readonly #client: ApiClient;
  readonly #prefix: string;
  readonly #onChange: () => void;
  readonly #closing = new AbortController();
  #running: Promise<void> | null = null;
  #nodes: Map<string, KubeNode> | null = null;
  /** The version from which the next watch resumes; null if a list is needed first. */
  #version: string | null = null;
  #error: ApiError | null = null;
  #failures = 0;
  /** The check for the first list; null once the server's cache has responded. */
  #acceptsCached: CachedListCheck | null = null;

  /** Calls `onChange` when `nodes` or `error` may have changed. */
  constructor(client: ApiClient, annotationPrefix: string, onChange: () => void) {
    this.#client = client;
    this.#prefix = annotationPrefix;
    this.#onChange = onChange;
  }

  start(acceptsCached: CachedListCheck = () => true): void {
    this.#acceptsCached = acceptsCached;
    this.#running = this.#run(this.#closing.signal);
  }

  /** The Nodes by name; null before the first complete list. An unchanged Node stays the same object. */
  get nodes(): ReadonlyMap<string, KubeNode> | null {
    return this.#nodes;
  }

  /** Why the copy may be outdated; null while the watch works. */
  get error(): ApiError | null {
    return this.#error;
  }

  async close(): Promise<void> {
    this.#closing.abort();
    await this.#running;
  }

  async #run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      let retryAfterMs = 0;
      try {
        this.#version ??= await this.#list(signal);
        await this.#watch(this.#version, signal);
      } catch (error) {
        if (!(error instanceof ApiError)) throw error;
        if (!signal.aborted) this.#noteFailure(error);
        retryAfterMs = error.retryAfterMs;
      }
      this.#failures += 1;
      await pause(retryPauseMs(this.#failures, retryAfterMs), signal);
    }
  }

  #noteFailure(error: ApiError): void {
    if (error instanceof QuietWatch) return;
    // An expired watch is routine. A list that expires between its pages is not.
    const isRoutine = error.status === HTTP_GONE && this.#version !== null;
    if (error.status === HTTP_GONE || error.status === HTTP_TIMEOUT) this.#version = null;
    if (!isRoutine) this.#setError(error);
  }

  /** Lists all Nodes, replaces the copy after the last page, and returns the list's version. */
  async #list(signal: AbortSignal): Promise<string> {
    const { nodes, version } =
      (await this.#readCachedList(signal)) ?? (await this.#readList('current', signal));
    this.#nodes = nodes;
    this.#onChange();
    return version;
  }

  /** Lists the Nodes from the server's cache; null if a current list is needed instead. */
  async #readCachedList(signal: AbortSignal): Promise<NodeList | null> {
    const accepts = this.#acceptsCached;
    if (accepts === null) return null;
    const list = await this.#readList('cached', signal).catch((error: unknown) => {
      if (error instanceof ResponseTooLong) return null;
      throw error;
    });
    this.#acceptsCached = null;
    return list !== null && accepts(list.nodes) ? list : null;
  }

  async #readList(age: 'cached' | 'current', signal: AbortSignal): Promise<NodeList> {
    const parsePage = openObject({
      metadata: listMetadata,
      items: array((item) => parseNode(item, this.#prefix)),
    });
    const nodes = new Map<string, KubeNode>();
    const query = new URLSearchParams({ limit: `${PAGE_NODES}` });
    if (age === 'cached') query.set('resourceVersion', '0');
    const bytesMax = age === 'cached' ? CACHED_LIST_BYTES_MAX : undefined;
    for (let page = 0; page < PAGES_MAX; page++) {
      const { metadata, items } = await this.#client.get(
        `/api/v1/nodes?${query}`,
        parsePage,
        signal,
        bytesMax,
      );
      for (const node of items) addNode(nodes, this.#knownEqual(node) ?? node);
      if (!metadata.continue) return { nodes, version: metadata.resourceVersion };
      // The server refuses `resourceVersion` together with `continue`.
      query.delete('resourceVersion');
      query.set('continue', metadata.continue);
    }
    throw new ApiError(`the list has more than ${PAGES_MAX} pages`);
  }

  async #watch(version: string, signal: AbortSignal): Promise<void> {
    const query = new URLSearchParams({
      watch: 'true',
      allowWatchBookmarks: 'true',
      resourceVersion: version,
      timeoutSeconds: `${Math.round(WATCH_SECONDS * (1 + Math.random()))}`,
    });
    const parse = (value: unknown): NodeEvent => parseEvent(value, this.#prefix);
    const events = await this.#client.watch(`/api/v1/nodes?${query}`, parse, signal);
    const openedAtMs = performance.now();
    this.#setError(null);
    try {
      for await (const event of events) this.#apply(event);
    } catch (error) {
      // Force a new list: a resumed watch would get the same unusable event, or wait for the same version that the
      // server has lost.
      if (error instanceof ApiError && error.status === null) this.#version = null;
      throw error;
    } finally {
      if (performance.now() - openedAtMs >= STABLE_MS) this.#failures = 0;
    }
  }

  #apply({ version, node, isDeleted }: NodeEvent): void {
    this.#version = version;
    if (node === null || this.#nodes === null) return;
    if (!isDeleted && this.#knownEqual(node) !== undefined) return;
    if (isDeleted) this.#nodes.delete(node.name);
    else addNode(this.#nodes, node);
    this.#onChange();
  }

  /** The Node of the copy that equals `node`. */
  #knownEqual(node: KubeNode): KubeNode | undefined {
    const known = this.#nodes?.get(node.name);
    return isDeepStrictEqual(known, node) ? known : undefined;
  }

  #setError(error: ApiError | null): void {
    if (error?.message === this.#error?.message) return;
    this.#error = error;
    this.#onChange();
  }
}

function addNode(nodes: Map<string, KubeNode>, node: KubeNode): void {
  if (nodes.size >= KUBE_NODES_MAX && !nodes.has(node.name))
    throw new ApiError(`the cluster has more than ${KUBE_NODES_MAX} Nodes`);
  nodes.set(node.name, node);
}

/** Parses an event of the watch. Throws ApiError for an error that the server reports within the watch. */
function parseEvent(value: unknown, prefix: string): NodeEvent {
  const { type, object } = envelope(value);
  if (type === 'ERROR') {
    const { code, message = 'the watch has failed' } = errorStatus(object);
    throw new ApiError(message, code);
  }
  return {
    version: versioned(object).metadata.resourceVersion,
    node: type === 'BOOKMARK' ? null : parseNode(object, prefix),
    isDeleted: type === 'DELETED',
  };
}
