/**
 * The part of kube-apiserver that flannel's role allows: paged lists and watches of Nodes, patches of their status, and
 * reading a pod. cases.ts runs against both this and the real server, which keeps the stand-in faithful.
 */
import type { RequestListener, ServerResponse } from 'node:http';
import { json } from 'node:stream/consumers';
import type { NodeObject, NodePatch } from './nodes.ts';

/** What a test does as the cluster's administrator, and the handler for the agents' requests. */
export interface ApiBackend {
  readonly handle: RequestListener;
  put(node: NodeObject): Promise<void> | void;
  get(name: string): Promise<NodeObject | undefined> | NodeObject | undefined;
  patch(name: string, patch: NodePatch): Promise<void> | void;
  delete(name: string): Promise<void> | void;
  /** Adds a pod to the namespace `default`. */
  addPod(name: string, nodeName: string): Promise<void> | void;
}

/** How many events a watch can catch up on. An older version has expired. */
const HISTORY_MAX = 1_000;

export class StandInApi implements ApiBackend {
  readonly #nodes = new Map<string, NodeObject>();
  readonly #pods = new Map<string, object>();
  readonly #history: string[] = [];
  readonly #watches = new Set<ServerResponse>();
  /** The rest of each unfinished list, by its `continue` token. */
  readonly #lists: { readonly resourceVersion: string; readonly items: readonly NodeObject[] }[] = [];
  #version = 100;

  /** Creates or replaces a Node. */
  put(node: NodeObject): void {
    const known = this.#nodes.get(node.metadata.name);
    const creationTimestamp =
      known?.metadata.creationTimestamp ?? new Date().toISOString().replace(/\.\d+/, '');
    const stamped = { ...node, metadata: { creationTimestamp, ...node.metadata } };
    this.#nodes.set(node.metadata.name, this.#publish(known ? 'MODIFIED' : 'ADDED', stamped));
  }

  get(name: string): NodeObject | undefined {
    return this.#nodes.get(name);
  }

  patch(name: string, patch: NodePatch): void {
    const node = this.#nodes.get(name);
    if (node === undefined) return;
    const merged = Object.entries({ ...node.metadata.annotations, ...patch.metadata?.annotations });
    const annotations = Object.fromEntries(
      merged.filter((entry): entry is [string, string] => entry[1] !== null),
    );
    const all = [...(node.status?.conditions ?? []), ...(patch.status?.conditions ?? [])];
    const conditions = [...new Map(all.map((condition) => [condition.type, condition])).values()];
    this.put({
      ...node,
      metadata: { ...node.metadata, annotations },
      status: { ...node.status, conditions },
    });
  }

  delete(name: string): void {
    const node = this.#nodes.get(name);
    this.#nodes.delete(name);
    if (node !== undefined) this.#publish('DELETED', node);
  }

  addPod(name: string, nodeName: string): void {
    this.#pods.set(`/api/v1/namespaces/default/pods/${name}`, { spec: { nodeName } });
  }

  readonly handle: RequestListener = async (request, response) => {
    const { pathname, searchParams: query } = new URL(request.url ?? '', 'https://localhost');
    const [, patched] = /^\/api\/v1\/nodes\/([^/]+)\/status$/.exec(pathname) ?? [];
    if (request.method === 'PATCH' && patched !== undefined) {
      const patch = await json(request).catch(() => null); // the agent has stopped meanwhile
      if (patch !== null) this.patch(patched, patch as NodePatch);
      sendObject(response, this.get(patched));
    } else if (pathname !== '/api/v1/nodes') sendObject(response, this.#pods.get(pathname));
    else if (query.has('watch')) this.#watch(Number(query.get('resourceVersion')), response);
    else sendObject(response, this.#page(query));
  };

  #page(query: URLSearchParams): object {
    const whole = { resourceVersion: `${this.#version}`, items: [...this.#nodes.values()] };
    const { resourceVersion, items } = this.#lists[Number(query.get('continue') ?? -1)] ?? whole;
    const limit = Number(query.get('limit'));
    const isFromCache = query.get('resourceVersion') === '0';
    if (isFromCache || items.length <= limit) return { metadata: { resourceVersion }, items };
    const token = this.#lists.push({ resourceVersion, items: items.slice(limit) }) - 1;
    return { metadata: { resourceVersion, continue: `${token}` }, items: items.slice(0, limit) };
  }

  #watch(version: number, response: ServerResponse): void {
    const first = this.#history.length - (this.#version - version);
    if (first < 0) {
      response.end(eventLine('ERROR', { code: 410, message: 'too old resource version' }));
      return;
    }
    const bookmark = (): string =>
      eventLine('BOOKMARK', { metadata: { resourceVersion: `${this.#version}` } });
    response.write(this.#history.slice(first).join('') + bookmark());
    const timer = setInterval(() => response.write(bookmark()), 60_000);
    this.#watches.add(response);
    response.on('close', () => {
      clearInterval(timer);
      this.#watches.delete(response);
    });
  }

  #publish(type: string, node: NodeObject): NodeObject {
    this.#version += 1;
    const object = { ...node, metadata: { ...node.metadata, resourceVersion: `${this.#version}` } };
    const line = eventLine(type, object);
    if (this.#history.push(line) > HISTORY_MAX) this.#history.shift();
    for (const watch of this.#watches) watch.write(line);
    return object;
  }
}

export function eventLine(type: string, object: object): string {
  return `${JSON.stringify({ type, object })}\n`;
}

export function sendError(response: ServerResponse, code: number, message: string): void {
  response.writeHead(code).end(JSON.stringify({ kind: 'Status', code, message }));
}

function sendObject(response: ServerResponse, object: object | undefined): void {
  if (object === undefined) sendError(response, 404, 'not found');
  else response.end(JSON.stringify(object));
}
