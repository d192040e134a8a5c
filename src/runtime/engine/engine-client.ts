/**
 * A client for the Docker engine's API on a unix socket, in the newest version that both sides know. It lasts for one run
 * of the engine. engine.ts parses the answers.
 */
import { type Agent, type IncomingMessage, request } from 'node:http';
import { deadline, settlesWithin } from '../../lib/async/deadline.ts';
import { readBounded } from '../../lib/async/read-bounded.ts';
import { isSystemError } from '../../lib/errors.ts';
import { array, DecodeError, Fields, parseJsonBytes, text } from '../../lib/text/strict-json.ts';
import type { RuntimeName } from '../names.ts';
import { type Calls, Connection, ConnectionPerCall, SharedConnection } from './connections.ts';
import { optionalField, word } from './engine-fields.ts';
import { type JsonItem, jsonItems } from './json-items.ts';

/** The engine does not respond, refuses a request, or gives an answer that is not understood. */
export class EngineError extends Error {
  override readonly name = 'EngineError';
  /** The HTTP status, where there was an answer. */
  readonly status: number | null;

  constructor(message: string, options?: ErrorOptions & { readonly status?: number }) {
    super(message, options);
    this.status = options?.status ?? null;
  }
}

/**
 * Whether the error means that the runtime is not running: nothing listens on the socket, or the connection broke.
 */
export function isAbsent({ cause }: EngineError): boolean {
  return isSystemError(cause, 'ENOENT', 'ECONNREFUSED', 'ECONNRESET', 'EPIPE');
}

/** The newest API version 1.n that we request. 1.49 added `FirewallBackend`, the newest field that we read. */
const API_MINOR_MAX = 49;
/** The time that an engine has to answer all queries of one command. */
export const COMMAND_TIMEOUT_MS = 30_000;
/** The time that an engine has for a change, such as the creation of a network. */
const CHANGE_TIMEOUT_MS = 30_000;
/** The size limit of one object, such as a container with its labels. A typical container takes 2 kB. */
export const OBJECT_BYTES_MAX: number = 16 << 20;
/**
 * The size limit of a whole response. Within it, an object larger than OBJECT_BYTES_MAX is skipped and the
 * connection stays usable.
 */
const RESPONSE_BYTES_MAX: number = 1 << 30;
/** The size limit of an event, which repeats all labels of its container. */
const EVENT_CHARACTERS_MAX: number = 1 << 20;
const VERSION: RegExp = /^[\x21-\x7e]{1,64}$/;

export class EngineClient implements Disposable {
  /**
   * Resolves when Docker has closed the connection for requests or the one for events. The client then takes no
   * more requests. With Podman only the connection for events counts.
   */
  readonly ended: Promise<void>;
  /**
   * Resolves when the event stream has closed, which may be later than `ended`: a stopping engine sends events while
   * its containers end.
   */
  readonly eventsEnded: Promise<unknown>;
  readonly socketPath: string;
  readonly #signal: AbortSignal;
  #calls: Calls;
  readonly #events: Connection;
  #runtime: RuntimeName = 'Docker';
  #version = '';
  #apiMinor = 0;

  /**
   * Connects to the engine and waits for its response without a timeout. The signal ends the client. While `isRunning`
   * returns true, further connections are opened so that a slow request does not hold up the others. Throws
   * EngineError.
   */
  static async connect(
    socketPath: string,
    signal: AbortSignal = deadline(COMMAND_TIMEOUT_MS),
    isRunning: () => Promise<boolean> = async () => false,
  ): Promise<EngineClient> {
    const client = new EngineClient(socketPath, signal, isRunning);
    try {
      await client.#negotiate();
      return client;
    } catch (error) {
      client[Symbol.dispose]();
      throw error;
    }
  }

  private constructor(socketPath: string, signal: AbortSignal, isRunning: () => Promise<boolean>) {
    this.#signal = signal;
    this.socketPath = socketPath;
    // Opens both connections now: connecting later, after Docker was stopped, would make systemd start it again.
    const calls = new SharedConnection(socketPath, signal, isRunning);
    this.#calls = calls;
    this.#events = new Connection(socketPath, signal, { keepAlive: false });
    const callsEnded = calls.ended.then(() => (this.#calls === calls ? undefined : this.#events.ended));
    this.ended = Promise.race([callsEnded, this.#events.ended]).then(() => this.#calls.destroy());
    this.eventsEnded = this.#events.ended;
  }

  [Symbol.dispose](): void {
    this.#calls.destroy();
    this.#events.destroy();
  }

  get runtime(): RuntimeName {
    return this.#runtime;
  }

  /** The engine's version: `20.10.24+dfsg1`. */
  get version(): string {
    return this.#version;
  }

  /** The n of the API version 1.n that both sides speak. */
  get apiMinor(): number {
    return this.#apiMinor;
  }

  get apiVersion(): string {
    return `1.${this.#apiMinor}`;
  }

  /** Gets and parses the document at a path. Throws EngineError. */
  async get<T>(path: string, parse: (document: unknown) => T): Promise<T> {
    const document = await this.#call('GET', this.#versioned(path));
    return parseAnswer(path, () => parse(document));
  }

  /**
   * Gets the bytes at a path, over a connection of its own, which can be closed in the middle of a response. Connecting
   * would start an engine that systemd has stopped, so call this only just after another request has succeeded. Throws
   * EngineError.
   */
  async download(path: string, bytesMax: number, signal: AbortSignal): Promise<Buffer> {
    const message = request({
      socketPath: this.socketPath,
      path: this.#versioned(path),
      headers: { host: 'docker' },
      agent: false,
      signal,
    });
    try {
      const response = await new Promise<IncomingMessage>((resolve, reject) => {
        message.once('response', resolve).on('error', reject).end();
      });
      const status = response.statusCode ?? 0;
      if (status !== 200) throw new EngineError(`GET ${path}: status ${status}`, { status });
      return await readObject(response, bytesMax);
    } catch (error) {
      throw this.#failure(`GET ${path}`, error);
    } finally {
      message.destroy();
    }
  }

  /** Gets the array at a path, and maps each item as it arrives. Throws EngineError. */
  async list<T>(path: string, lengthMax: number, map: (item: JsonItem) => T): Promise<readonly T[]> {
    return await this.#exchange('GET', this.#versioned(path), undefined, async (response) => {
      const items: T[] = [];
      for await (const item of jsonItems(boundedChunks(response), OBJECT_BYTES_MAX))
        if (items.push(map(item)) > lengthMax) throw new DecodeError(`more than ${lengthMax} objects`);
      return items;
    });
  }

  async post(path: string, body: unknown): Promise<void> {
    await this.#change('POST', path, body);
  }

  async delete(path: string): Promise<void> {
    await this.#change('DELETE', path);
  }

  /**
   * Calls `onEvent` with the JSON text of each event that passes the filter, cut to EVENT_CHARACTERS_MAX. Resolves when the
   * event stream has begun. May be called once for each client. With `sinceMs`, past events come first.
   */
  async follow(
    filter: Readonly<Record<'type' | 'event', readonly string[]>>,
    onEvent: (json: string) => void,
    sinceMs?: number,
  ): Promise<void> {
    const filters = encodeURIComponent(JSON.stringify(filter));
    const since = sinceMs === undefined ? '' : `&since=${Math.max(1, Math.floor(sinceMs / 1_000))}`;
    const path = this.#versioned(`/events?filters=${filters}${since}`);
    const response = await this.#head(this.#events, 'GET', path);
    if (response.statusCode !== 200)
      throw new EngineError(`it rejected the request for events (${response.statusCode})`);
    // An engine that is killed ends the event stream with an error.
    response.on('error', () => undefined);
    let line = '';
    response.setEncoding('utf8').on('data', (chunk: string) => {
      for (const [place, piece] of chunk.split('\n').entries()) {
        if (place > 0) onEvent(line);
        line = (place > 0 ? piece : line + piece).slice(0, EVENT_CHARACTERS_MAX);
      }
    });
  }

  async #negotiate(): Promise<void> {
    const answer = await this.#call('GET', '/version');
    parseAnswer('/version', () => {
      const fields = new Fields(answer);
      const theirs = fields.get('ApiVersion', apiMinor);
      const oldest = fields.has('MinAPIVersion') ? fields.get('MinAPIVersion', apiMinor) : 0;
      if (oldest > API_MINOR_MAX)
        throw new DecodeError(
          `it requires API 1.${oldest} or later, which this version of tsflannel does not support`,
        );
      this.#version = fields.get('Version', text(VERSION));
      this.#apiMinor = Math.min(theirs, API_MINOR_MAX);
      const components = optionalField(fields, 'Components', array(componentName)) ?? [];
      if (components.includes('Podman Engine')) this.#runtime = 'Podman';
    });
    if (this.#runtime === 'Docker') return;
    // Open a new connection for each request, because Podman closes a connection after ten idle seconds.
    const first = this.#calls;
    this.#calls = new ConnectionPerCall(this.socketPath);
    first.destroy();
  }

  /** Prefixes a path with the API version. Paths of Podman's own API already begin with a version, and stay as they are. */
  #versioned(path: string): string {
    return /^\/v\d/.test(path) ? path : `/v${this.apiVersion}${path}`;
  }

  /** Sends a request that changes something. Gives up if it hangs, so that the caller can go on; it may still take effect. */
  async #change(method: string, path: string, body?: unknown): Promise<void> {
    const response = this.#call(method, this.#versioned(path), body);
    if (!(await settlesWithin(response, CHANGE_TIMEOUT_MS)))
      throw new EngineError(`${method} ${path}: no response within ${CHANGE_TIMEOUT_MS / 1_000} s`);
    await response;
  }

  #call(method: string, path: string, body?: unknown): Promise<unknown> {
    return this.#exchange(method, path, body, async (response) => {
      const bytes = await readObject(response);
      return bytes.length === 0 ? undefined : parseJsonBytes(bytes, OBJECT_BYTES_MAX);
    });
  }

  /** Sends a request and reads a successful response with `read`. */
  #exchange<T>(
    method: string,
    path: string,
    body: unknown,
    read: (response: IncomingMessage) => Promise<T>,
  ): Promise<T> {
    return this.#calls.run(async (agent) => {
      const response = await this.#head(agent, method, path, body);
      try {
        const status = response.statusCode ?? 0;
        if (status < 400) return await read(response);
        throw new EngineError(refusalText(await readObject(response)) ?? `status ${status}`, { status });
      } catch (error) {
        // Discards the rest of the response, so that the connection can carry the next request.
        response.on('error', () => undefined).resume();
        throw this.#failure(`${method} ${path}`, error);
      }
    });
  }

  /** Sends a request, and resolves when the response headers arrive. Later errors are reported by the body. */
  async #head(agent: Agent, method: string, path: string, body?: unknown): Promise<IncomingMessage> {
    const headers = { host: 'docker', ...(body !== undefined && { 'content-type': 'application/json' }) };
    try {
      return await new Promise((resolve, reject) => {
        const message = request({ agent, method, path, headers });
        message.once('response', resolve);
        // This listener stays: an error that comes after the answer must not end the process.
        message.on('error', reject);
        message.end(body === undefined ? undefined : JSON.stringify(body));
      });
    } catch (error) {
      throw this.#failure(`${method} ${path}`, error);
    }
  }

  #failure(what: string, error: unknown): EngineError {
    if (error instanceof EngineError) return error;
    const cause = this.#signal.aborted ? this.#signal.reason : error;
    return new EngineError(`${what}: ${messageOf(cause)}`, { cause });
  }
}

async function* boundedChunks(response: IncomingMessage): AsyncGenerator<Buffer, void> {
  let length = 0;
  for await (const chunk of response.iterator({ destroyOnReturn: false })) {
    length += chunk.length;
    if (length > RESPONSE_BYTES_MAX) {
      response.destroy();
      throw new EngineError(`a response of more than ${RESPONSE_BYTES_MAX >> 20} MiB`);
    }
    yield chunk;
  }
}

async function readObject(response: IncomingMessage, bytesMax: number = OBJECT_BYTES_MAX): Promise<Buffer> {
  const tooLong = (): Error => new DecodeError(`larger than ${bytesMax >> 20} MiB`);
  return await readBounded(boundedChunks(response), bytesMax, tooLong);
}

/** The error message in the engine's response. */
function refusalText(bytes: Uint8Array): string | undefined {
  try {
    return new Fields(parseJsonBytes(bytes, OBJECT_BYTES_MAX)).get('message', text(/^\P{Cc}{1,1024}$/u));
  } catch (error) {
    if (error instanceof DecodeError) return undefined;
    throw error;
  }
}

/** Runs a parser, and turns its DecodeError into an EngineError. */
function parseAnswer<T>(path: string, read: () => T): T {
  try {
    return read();
  } catch (cause) {
    if (!(cause instanceof DecodeError)) throw cause;
    throw new EngineError(`cannot parse its response to ${path}: ${cause.message}`, { cause });
  }
}

function componentName(value: unknown): string | undefined {
  return optionalField(new Fields(value), 'Name', word);
}

function apiMinor(value: unknown): number {
  const [, minor] = /^1\.(\d{1,4})$/.exec(typeof value === 'string' ? value : '') ?? [];
  if (minor === undefined) throw new DecodeError('not a version of API 1');
  return Number(minor);
}

function messageOf(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return error.name === 'TimeoutError' ? 'timed out' : error.message;
}
