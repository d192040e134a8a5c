/**
 * Serves the containers of one network as a read-only Docker API. Requests do their work in small steps, so that they
 * do not block Raft and DNS.
 */
import type { IncomingMessage, ServerResponse } from 'node:http';
import { pipeline } from 'node:stream/promises';
import type { NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { messageOf } from '../../lib/errors.ts';
import { DecodeError } from '../../lib/text/strict-json.ts';
import { type ApiRequest, parseRequest } from './api-request.ts';
import { takeTurn } from './client-scheduler.ts';
import {
  type Container,
  detailsOf,
  dockerNetworkId,
  INFO,
  networkOf,
  summaryOf,
  VERSION,
} from './documents.ts';
import { EventStreams } from './event-streams.ts';
import { containerFacts, networkFacts } from './filters.ts';
import { findContainer, type Listing, listingOf } from './listing.ts';

/** A client is disconnected if it reads nothing of a response for this long. */
const STALL_MS = 10_000;
const CONTAINERS_PER_TURN = 32;

class ApiError extends Error {
  override readonly name = 'ApiError';
  readonly status: number;

  constructor(status: number, message: string) {
    super(message);
    this.status = status;
  }
}

export class ApiServer {
  #listing: Listing | null = null;
  readonly #events = new EventStreams();

  /** Takes the containers of this network, or null while the cluster's state is unknown. */
  update(network: NamedNetwork, containers: readonly Container[] | null): void {
    this.#listing = containers === null ? null : listingOf(network, containers);
    if (this.#listing !== null) this.#events.publish(this.#listing);
  }

  /** Ends the event streams. */
  close(): void {
    this.#events.close();
  }

  /** Responds to a request. Never rejects: errors are sent to the client. */
  async handle({ method, url = '' }: IncomingMessage, response: ServerResponse): Promise<void> {
    response.setTimeout(STALL_MS);
    response.setHeader('Content-Type', 'application/json');
    response.setHeader('Api-Version', VERSION.ApiVersion);
    await takeTurn(response);
    if (response.destroyed) return;
    try {
      if (method !== 'GET' && method !== 'HEAD') throw new ApiError(403, 'this socket is read-only');
      await this.#respond(parseRequest(url), response);
    } catch (error) {
      sendError(response, error);
    }
  }

  async #respond(request: ApiRequest, response: ServerResponse): Promise<void> {
    const { path } = request;
    if (path === '/_ping') return sendText(response, 'OK');
    if (path === '/version') return sendJson(response, VERSION);
    if (path === '/info') return sendJson(response, INFO);

    const listing = this.#listing;
    // An empty list would make a proxy drop its routes.
    if (listing === null) throw new ApiError(503, 'no cluster state yet; see "tsflannel status"');

    switch (path) {
      case '/containers/json':
        return await pipeline(listContainers(listing, request, response), response);
      case '/networks':
        return sendJson(response, listNetworks(listing, request));
      case '/events':
        return this.#streamEvents(request, response);
      default:
        return sendJson(response, inspect(listing, path));
    }
  }

  #streamEvents({ filter, sinceMs }: ApiRequest, response: ServerResponse): void {
    if (this.#events.isFull) throw new ApiError(429, 'too many event streams');
    response.setTimeout(0);
    response.flushHeaders();
    this.#events.subscribe({ stream: response, filter }, sinceMs);
  }
}

/** Yields a JSON array in pieces, and lets other work run between them. */
async function* listContainers(
  { network, byId }: Listing,
  { filter, limit }: ApiRequest,
  client: ServerResponse,
): AsyncGenerator<string, void> {
  let piece = '[';
  let listed = 0;
  let visited = 0;
  for (const container of byId.values()) {
    if (listed >= limit) break;
    if (filter(() => containerFacts(container, network))) {
      if (listed > 0) piece += ',';
      piece += JSON.stringify(summaryOf(container, network));
      listed++;
    }
    visited++;
    if (visited % CONTAINERS_PER_TURN === 0) {
      yield piece;
      piece = '';
      await takeTurn(client);
    }
  }
  yield `${piece}]`;
}

function listNetworks({ network }: Listing, { filter }: ApiRequest): readonly object[] {
  return filter(() => networkFacts(network)) ? [networkOf(network)] : [];
}

/** The document of the one container or network at this path. */
function inspect(listing: Listing, path: string): object {
  const { network } = listing;
  const containerKey = /^\/containers\/([^/]+)\/json$/.exec(path)?.[1];
  if (containerKey !== undefined) {
    const container = findContainer(listing, containerKey);
    if (container === undefined) throw new ApiError(404, `No such container: ${containerKey}`);
    return detailsOf(container, network);
  }

  const networkKey = /^\/networks\/([^/]+)$/.exec(path)?.[1];
  if (networkKey !== undefined) {
    const isFound = networkKey === network.name || dockerNetworkId(network).startsWith(networkKey);
    if (!isFound) throw new ApiError(404, `network ${networkKey} not found`);
    return networkOf(network);
  }

  throw new ApiError(404, `${path} not found on this socket of tsflannel`);
}

function sendText(response: ServerResponse, text: string): void {
  response.setHeader('Content-Type', 'text/plain');
  response.end(text);
}

function sendJson(response: ServerResponse, document: object): void {
  response.end(JSON.stringify(document));
}

function sendError(response: ServerResponse, error: unknown): void {
  if (response.headersSent) {
    response.destroy();
    return;
  }
  response.statusCode = statusOf(error);
  sendJson(response, { message: messageOf(error) });
}

function statusOf(error: unknown): number {
  if (error instanceof ApiError) return error.status;
  return error instanceof DecodeError ? 400 : 500;
}
