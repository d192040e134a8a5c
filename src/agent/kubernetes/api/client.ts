/**
 * A client for the Kubernetes API that bounds the size and the time of every response. Each request has its own
 * connection and reads the credentials again, because the kubelet replaces tokens and certificates.
 */
import { request as httpRequest, type IncomingMessage } from 'node:http';
import { request as httpsRequest } from 'node:https';
import { pipeline, type Readable } from 'node:stream';
import { createGunzip } from 'node:zlib';
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { deadline } from '../../../lib/async/deadline.ts';
import { readBounded } from '../../../lib/async/read-bounded.ts';
import { HostError, messageOf } from '../../../lib/errors.ts';
import {
  DecodeError,
  openObject,
  type Parser,
  parseJsonBytes,
  string,
} from '../../../lib/text/strict-json.ts';
import type { ApiAccess } from './access.ts';
import { parseRetryAfter } from './retry.ts';

export interface ApiLimits {
  /** The size limit of a response, after decompression. */
  readonly responseBytes: number;
  readonly eventBytes: number;
  readonly connectMs: number;
  /** The time limit for a whole response, and for the headers of a watch. */
  readonly responseMs: number;
  /** How long a watch may go without an event before it ends with QuietWatch. */
  readonly silenceMs: number;
}

export const API_LIMITS: ApiLimits = {
  responseBytes: 64 << 20,
  // etcd stores objects of up to 1.5 MiB, which grow as JSON.
  eventBytes: 8 << 20,
  // A connection to the Service address hangs if it was opened before kube-proxy had written its rules.
  connectMs: 5_000,
  responseMs: 30_000,
  // The API server sends a bookmark every minute, unless its watch cache is off.
  silenceMs: 90_000,
};

/** The idle time before TCP keepalives, which notice a server that has lost power long before `silenceMs`. */
const KEEPALIVE_MS = 15_000;
const ERROR_BYTES_MAX = 64 << 10;
const MESSAGE_LENGTH_MAX = 300;
const NEWLINE = 0x0a;

/** A failed request. The message is a clause for users. */
export class ApiError extends HostError {
  /** The HTTP status; null if there was no usable response. */
  readonly status: number | null;
  /** The pause that the server has asked for; 0 if none. */
  readonly retryAfterMs: number;

  constructor(reason: string, status: number | null = null, retryAfterMs = 0) {
    const clause = reason.slice(0, MESSAGE_LENGTH_MAX).trim().replace(/\.$/, '');
    super(status === null ? clause : `HTTP ${status}, ${clause}`);
    this.status = status;
    this.retryAfterMs = retryAfterMs;
  }
}

export class ResponseTooLong extends ApiError {}

/**
 * The error of a watch without events. Either nothing has changed, or the watch is stuck; only another request can tell
 * which.
 */
export class QuietWatch extends ApiError {}

type RequestKind = 'get' | 'watch' | { readonly patch: object };

/** Sends requests to the API server. They reject with ApiError. */
export class ApiClient {
  readonly #readAccess: () => Promise<ApiAccess>;
  readonly #limits: ApiLimits;
  #server = '';

  /** Creates a client. Reads the credentials once, so that invalid ones fail at startup. Throws TsflannelError. */
  static async open(
    readAccess: () => Promise<ApiAccess>,
    limits: ApiLimits = API_LIMITS,
  ): Promise<ApiClient> {
    const client = new ApiClient(readAccess, limits);
    client.#server = (await readAccess()).server;
    return client;
  }

  private constructor(readAccess: () => Promise<ApiAccess>, limits: ApiLimits) {
    this.#readAccess = readAccess;
    this.#limits = limits;
  }

  get server(): string {
    return this.#server;
  }

  /** The problem for a failed request. `action` completes the sentence "Cannot ...". */
  problemOf(action: string, { message, status }: ApiError): Problem {
    return problem('kube-api-failed', { server: this.#server, action, reason: message, status });
  }

  async get<T>(path: string, parse: Parser<T>, signal: AbortSignal, bytesMax?: number): Promise<T> {
    return decode(await this.#exchange(path, 'get', signal, bytesMax), parse);
  }

  /** Sends a strategic merge patch. */
  async patch(path: string, patch: object, signal: AbortSignal): Promise<void> {
    await this.#exchange(path, { patch }, signal);
  }

  /**
   * Opens a watch, and resolves with its events once the server has accepted it. They end with the connection. Reading them
   * throws ApiError if an event is malformed or too long, or if the server stops sending.
   */
  async watch<T>(path: string, parse: Parser<T>, signal: AbortSignal): Promise<AsyncIterable<T>> {
    const response = await this.#send(path, 'watch', signal).catch((error: unknown) => {
      throw toApiError(error);
    });
    return readEvents(response, parse, this.#limits);
  }

  async #exchange(
    path: string,
    kind: RequestKind,
    signal: AbortSignal,
    bytesMax: number = this.#limits.responseBytes,
  ): Promise<Buffer> {
    const limited = deadline(this.#limits.responseMs, signal);
    try {
      return await readBody(await this.#send(path, kind, limited), bytesMax);
    } catch (error) {
      throw limited.aborted ? timedOut() : toApiError(error);
    }
  }

  async #send(path: string, kind: RequestKind, signal: AbortSignal): Promise<IncomingMessage> {
    const { server, token, tls } = await this.#readAccess();
    this.#server = server;
    const isEncrypted = server.startsWith('https:');
    const patch = typeof kind === 'object' ? kind.patch : null;
    const headers = {
      accept: 'application/json',
      'user-agent': 'tsflannel',
      // A proxy that compresses a watch holds its events back.
      ...(kind !== 'watch' && { 'accept-encoding': 'gzip' }),
      ...(isEncrypted && token !== undefined && { authorization: `Bearer ${token.trim()}` }),
      ...(patch !== null && { 'content-type': 'application/strategic-merge-patch+json' }),
    };
    const method = patch === null ? 'GET' : 'PATCH';
    // A cluster's CA may be an intermediate whose root is not in the file.
    const trust = { ...tls, allowPartialTrustChain: true };
    const options = { ...trust, method, headers, signal, agent: false, timeout: this.#limits.connectMs };
    const request = (isEncrypted ? httpsRequest : httpRequest)(server + path, options);
    const giveUp = (): void => void request.destroy(timedOut());
    // This timeout replaces `connectMs` once the socket is connected.
    request.setTimeout(this.#limits.responseMs, giveUp);
    request.setSocketKeepAlive(true, KEEPALIVE_MS);
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request.on('response', resolve).on('error', reject);
      request.end(patch === null ? undefined : JSON.stringify(patch));
    });
    if (response.statusCode !== 200) throw await errorOf(response);
    request.off('timeout', giveUp);
    return response;
  }
}

async function readBody(response: IncomingMessage, bytesMax: number): Promise<Buffer> {
  const tooLong = (): Error => new ResponseTooLong(`the response is longer than ${bytesMax} bytes`);
  return await readBounded(decompressed(response), bytesMax, tooLong);
}

function decompressed(response: IncomingMessage): Readable {
  if (response.headers['content-encoding'] !== 'gzip') return response;
  return pipeline(response, createGunzip(), () => undefined); // the reader gets the error
}

/** Yields an event for each line. An incomplete last line is dropped; the next watch gets that event again. */
async function* readEvents<T>(
  response: IncomingMessage,
  parse: Parser<T>,
  { eventBytes, silenceMs }: ApiLimits,
): AsyncGenerator<T> {
  let pending = Buffer.alloc(0);
  for await (const chunk of readChunks(response, silenceMs)) {
    pending = Buffer.concat([pending, chunk]);
    for (let end = pending.indexOf(NEWLINE); end >= 0 && end <= eventBytes; end = pending.indexOf(NEWLINE)) {
      if (end > 0) yield decode(pending.subarray(0, end), parse);
      pending = pending.subarray(end + 1);
    }
    if (pending.length > eventBytes) throw new ApiError(`an event is longer than ${eventBytes} bytes`);
  }
}

/**
 * Yields a watch's data, and throws QuietWatch after `silenceMs` without any. A broken connection counts as the end of
 * the stream, because load balancers routinely reset long connections.
 */
async function* readChunks(response: IncomingMessage, silenceMs: number): AsyncGenerator<Buffer> {
  const silence = new QuietWatch(`the watch has delivered nothing for ${silenceMs / 1_000} s`);
  const timer = setTimeout(() => response.destroy(silence), silenceMs);
  try {
    for await (const chunk of response) {
      timer.refresh();
      yield chunk;
    }
  } catch (error) {
    if (error === silence) throw error;
  } finally {
    clearTimeout(timer);
  }
}

function decode<T>(bytes: Buffer, parse: Parser<T>): T {
  try {
    return parse(parseJsonBytes(bytes, bytes.length));
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    throw new ApiError(`the response is malformed (${error.message})`);
  }
}

/** The error for a failed response. The API server explains it in the body, but a proxy in front of it may send anything. */
async function errorOf(response: IncomingMessage): Promise<ApiError> {
  const message = await readBody(response, ERROR_BYTES_MAX)
    .then((body) => decode(body, openObject({ message: string })).message)
    .catch(() => response.statusMessage ?? '');
  return new ApiError(message, response.statusCode, parseRetryAfter(response.headers['retry-after']));
}

function timedOut(): ApiError {
  return new ApiError('the request timed out');
}

function toApiError(error: unknown): ApiError {
  if (error instanceof ApiError) return error;
  // Node reports an error for each address of a host name.
  return new ApiError(messageOf(error instanceof AggregateError ? error.errors[0] : error));
}
