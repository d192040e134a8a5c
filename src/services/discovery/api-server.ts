/** Serves the containers of one network as a read-only Docker API. No request does much work at once, so Raft and DNS go on. */
import type { IncomingMessage, ServerResponse } from 'node:http';
import { pipeline } from 'node:stream/promises';
import { isDeepStrictEqual } from 'node:util';
import type { NamedNetwork } from '../../cluster/state/named-network.ts';
import { groupBy } from '../../lib/group-by.ts';
import { at, DecodeError } from '../../lib/strict-json.ts';
import type { Container } from './documents.ts';
import * as documents from './documents.ts';
import { type Facts, type Filter, parseFilters } from './filters.ts';
import { takeTurn } from './turns.ts';

const STREAMS_MAX = 32;
/** A client is disconnected if it lets this much of its events pile up. */
const BACKLOG_BYTES_MAX = 1 << 20;
/** A client is disconnected if it reads nothing of a response for this long. */
const STALL_MS = 10_000;
const GONE_MAX = 256;
const CONTAINERS_PER_TURN = 32;
const VERSIONS = /^1\.(2[4-9]|[34]\d|5[0-2])$/;
const HEADERS = { 'Content-Type': 'application/json', 'Api-Version': documents.VERSION.ApiVersion };

type Listing = { readonly network: NamedNetwork; readonly byId: ReadonlyMap<string, Container> };

export class ApiServer {
  /** Null while the cluster's state is unknown. */
  #listing: Listing | null = null;
  readonly #streams = new Map<ServerResponse, Filter>();
  /** For `since`: the containers that have gone, the latest first, and the time of the last change. */
  #gone: readonly Container[] = [];
  #changedAtMs = Date.now();

  update(network: NamedNetwork, all: readonly Container[]): void {
    const byId = new Map(all.filter((each) => each.network === network.id).map((each) => [each.id, each]));
    const before = this.#listing?.byId ?? byId;
    const gone = [...before.values()].filter(({ id }) => !byId.has(id));
    // They may have labels of a prefix that was removed.
    const isStale = !isDeepStrictEqual(network.shareLabels, this.#listing?.network.shareLabels);
    this.#gone = isStale ? [] : [...gone, ...this.#gone].filter(({ id }) => !byId.has(id)).slice(0, GONE_MAX);
    this.#listing = { network, byId };
    const changes = groupBy(byId.values(), (each) => actionOf(before.get(each.id), each));
    for (const [action, changed] of [['die', gone] as const, ...changes]) {
      if (action === null || changed.length === 0) continue;
      this.#changedAtMs = Date.now();
      this.#emit(action, changed, network);
    }
  }

  handle(request: IncomingMessage, response: ServerResponse): void {
    response.setTimeout(STALL_MS).setHeaders(new Map(Object.entries(HEADERS)));
    this.#respond(request, response).catch((error: Error) => {
      if (response.headersSent) response.destroy();
      else fail(response, error instanceof DecodeError ? 400 : 500, error.message);
    });
  }

  async #respond({ method, url = '' }: IncomingMessage, response: ServerResponse): Promise<unknown> {
    await takeTurn(response);
    if (response.destroyed) return;
    const [, version, path = '', search] = /^(?:\/v([\d.]+)(?=\/))?([^?]*)(.*)$/.exec(url) ?? [];
    if (version && !VERSIONS.test(version))
      return fail(response, 400, `client version ${version} is not supported; use 1.24 to 1.52`);
    const query = new URLSearchParams(search);
    const send = (document: object): unknown => response.end(JSON.stringify(document));
    if (method !== 'GET' && method !== 'HEAD') return fail(response, 403, 'this socket is read-only');
    if (path === '/_ping') return response.setHeader('Content-Type', 'text/plain').end('OK');
    if (path === '/version') return send(documents.VERSION);
    if (path === '/info') return send(documents.INFO);
    // An empty list would make a proxy drop its routes.
    if (this.#listing === null) return fail(response, 503, 'no cluster state yet; see "tsflannel status"');
    const [{ network, byId }, matches] = [this.#listing, at('filters', parseFilters, query.get('filters'))];
    if (path === '/containers/json')
      return pipeline(list(this.#listing, matches, numberOf(query, 'limit'), response), response);
    if (path === '/events') {
      if (query.get('until')) throw new DecodeError('"until" is not supported');
      const hasMissed = query.get('since') && numberOf(query, 'since') * 1_000 <= this.#changedAtMs;
      if (this.#streams.size >= STREAMS_MAX) return fail(response, 429, 'too many event streams');
      this.#streams.set(response, matches);
      response.on('close', () => this.#streams.delete(response));
      if (hasMissed) this.#emit('die', this.#gone, network, response);
      if (hasMissed) this.#emit('start', [...byId.values()], network, response);
      return response.setTimeout(0).flushHeaders();
    }
    const shown = documents.networkOf(network);
    if (path === '/networks') return send(matches(() => documents.networkFacts(network)) ? [shown] : []);
    if ([shown['Id'], network.id, network.name].some((key) => path === `/networks/${key}`))
      return send(shown);
    const [, key] = /^\/containers\/([^/]+)\/json$/.exec(path) ?? [];
    if (key === undefined) return fail(response, 404, `${path} not found on this socket of tsflannel`);
    const found = byId.get(key) ?? findContainer([...byId.values()], key);
    if (found === undefined) return fail(response, 404, `No such container: ${key}`);
    return send(documents.detailsOf(found, network));
  }

  /** Traefik inspects all containers after every event, so one event stands for all that had this action at once. */
  #emit(action: string, containers: readonly Container[], network: NamedNetwork, to?: ServerResponse): void {
    const event = [action, action.replace(/:.*/, '')];
    const facts: Facts[] = [];
    const factsOf = (each: Container): Facts => ({ ...documents.containerFacts(each, network), event });
    for (const [stream, matches] of this.#streams) {
      if (to && stream !== to) continue;
      const first = containers.find((each, place) => matches(() => (facts[place] ??= factsOf(each))));
      if (stream.writableLength > BACKLOG_BYTES_MAX) stream.destroy();
      else if (first) stream.write(`${JSON.stringify(documents.eventOf(action, first, Date.now()))}\n`);
    }
  }
}

/** A `limit` below 1 means none. */
async function* list({ network, byId }: Listing, matches: Filter, limit: number, client: ServerResponse) {
  let [chunk, listed, count] = ['[', 0, 0];
  for (const container of byId.values()) {
    if (matches(() => documents.containerFacts(container, network))) {
      chunk += (listed > 0 ? ',' : '') + JSON.stringify(documents.summaryOf(container, network));
      if (++listed === limit) break;
    }
    if (++count % CONTAINERS_PER_TURN > 0) continue;
    yield await takeTurn(client).then(() => chunk);
    chunk = '';
  }
  yield `${chunk}]`;
}

/** 0 for a parameter that is missing. */
function numberOf(query: URLSearchParams, name: string): number {
  const value = Number(query.get(name));
  if (!Number.isFinite(value)) throw new DecodeError(`"${name}" is not a number`);
  return value;
}

function actionOf(before: Container | undefined, after: Container): string | null {
  if (before !== undefined && before.health !== after.health) return `health_status: ${after.health}`;
  return isDeepStrictEqual(before, after) ? null : 'start';
}

/** Replicas on several hosts may have one name, which then finds the first. The start of an id has to be unique. */
function findContainer(all: readonly Container[], key: string): Container | undefined {
  const byId = all.filter(({ id }) => id.startsWith(key));
  return all.find(({ name }) => name === key) ?? (byId.length === 1 ? byId[0] : undefined);
}

function fail(response: ServerResponse, status: number, message: string): void {
  response.writeHead(status).end(JSON.stringify({ message }));
}
