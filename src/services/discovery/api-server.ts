/** Serves the containers of one network as a read-only Docker API. No request does much work at once, so Raft and DNS go on. */
import type { IncomingMessage, ServerResponse } from 'node:http';
import { pipeline } from 'node:stream/promises';
import { setImmediate } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type { NamedNetwork } from '../../cluster/state/named-network.ts';
import { groupBy } from '../../lib/group-by.ts';
import { DecodeError } from '../../lib/strict-json.ts';
import type { Container } from './documents.ts';
import * as documents from './documents.ts';
import { type Filter, parseFilters } from './filters.ts';

const STREAMS_MAX = 32;
/** A client is disconnected if it lets this much of its events pile up. */
const BACKLOG_BYTES_MAX = 1 << 20;
const CONTAINERS_PER_TURN = 32;
const HEADERS = { 'Content-Type': 'application/json', 'Api-Version': documents.VERSION.ApiVersion };

export class ApiServer {
  /** Null while the cluster's state is unknown. */
  #listing: { readonly network: NamedNetwork; readonly byId: ReadonlyMap<string, Container> } | null = null;
  readonly #streams = new Map<ServerResponse, Filter>();

  update(network: NamedNetwork, all: readonly Container[]): void {
    const byId = new Map(all.filter((each) => each.network === network.id).map((each) => [each.id, each]));
    const before = this.#listing?.byId ?? byId;
    this.#listing = { network, byId };
    const gone = [...before.values()].filter(({ id }) => !byId.has(id));
    const changes = groupBy(byId.values(), (each) => actionOf(before.get(each.id), each));
    for (const [action, changed] of [['die', gone] as const, ...changes])
      if (action !== null) this.#emit(action, changed, network);
  }

  handle(request: IncomingMessage, response: ServerResponse): void {
    response.setHeaders(new Map(Object.entries(HEADERS)));
    this.#respond(request, response).catch((error: Error) => {
      if (response.headersSent) response.destroy();
      else fail(response, error instanceof DecodeError ? 400 : 500, error.message);
    });
  }

  async #respond({ method, url = '' }: IncomingMessage, response: ServerResponse): Promise<unknown> {
    const [, path = '', search] = /^(?:\/v1\.\d+)?([^?]*)(.*)$/.exec(url) ?? [];
    const query = new URLSearchParams(search);
    const send = (document: object): unknown => response.end(JSON.stringify(document));
    if (method !== 'GET' && method !== 'HEAD') return fail(response, 403, 'this socket is read-only');
    if (path === '/_ping') return response.setHeader('Content-Type', 'text/plain').end('OK');
    if (path === '/version') return send(documents.VERSION);
    if (path === '/info') return send(documents.INFO);
    // An empty list would make a proxy drop its routes.
    if (this.#listing === null) return fail(response, 503, 'no cluster state yet; see "tsflannel status"');
    const [{ network, byId }, matches] = [this.#listing, parseFilters(query.get('filters'))];
    if (path === '/containers/json') return pipeline(list(byId.values(), network, matches), response);
    if (path === '/events') {
      if (query.get('until')) throw new DecodeError('"until" is not supported: past events are not kept');
      if (this.#streams.size >= STREAMS_MAX) return fail(response, 429, 'too many event streams');
      this.#streams.set(response, matches);
      return response.on('close', () => this.#streams.delete(response)).flushHeaders();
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
  #emit(action: string, containers: readonly Container[], network: NamedNetwork): void {
    const event = [action, action.replace(/:.*/, '')];
    const factsOf = (each: Container) => () => ({ ...documents.containerFacts(each, network), event });
    for (const [stream, matches] of this.#streams) {
      const first = containers.find((each) => matches(factsOf(each)));
      if (stream.writableLength > BACKLOG_BYTES_MAX) stream.destroy();
      else if (first) stream.write(`${JSON.stringify(documents.eventOf(action, first, Date.now()))}\n`);
    }
  }
}

async function* list(all: Iterable<Container>, network: NamedNetwork, matches: Filter) {
  let [chunk, separator, count] = ['[', '', 0];
  for (const container of all) {
    if (matches(() => documents.containerFacts(container, network))) {
      chunk += separator + JSON.stringify(documents.summaryOf(container, network));
      separator = ',';
    }
    if (++count % CONTAINERS_PER_TURN > 0) continue;
    yield await setImmediate(chunk);
    chunk = '';
  }
  yield `${chunk}]`;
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
