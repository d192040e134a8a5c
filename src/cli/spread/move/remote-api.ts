/** Sends requests to the API of another host's Docker, through `docker system dial-stdio` as `docker -H ssh://` does. */
import { Agent, type IncomingMessage, request } from 'node:http';
import type { Duplex } from 'node:stream';
import { deadline } from '../../../lib/async/deadline.ts';
import { readBounded } from '../../../lib/async/read-bounded.ts';
import { EXIT, messageOf, TsflannelError } from '../../../lib/errors.ts';
import { openObject, type Parser, string } from '../../../lib/text/strict-json.ts';
import type { Ssh } from './ssh.ts';

const RESPONSE_BYTES_MAX: number = 32 << 20;
const QUERY_TIMEOUT_MS = 120_000;
/** The minor version of the API to use if possible. Later versions of the API rearrange the sizes of volumes. */
const PREFERRED_MINOR = 44;

const versions = openObject({ ApiVersion: string, MinAPIVersion: string });

export interface Call {
  readonly method?: 'GET' | 'HEAD' | 'POST' | 'DELETE';
  /** Replaces the time limit of a query. */
  readonly signal?: AbortSignal;
  /** Gives the request a session of its own, so that it neither delays nor, when it is aborted, disturbs the others. */
  readonly isSeparate?: boolean;
}

class SshAgent extends Agent {
  readonly #ssh: Ssh;

  constructor(ssh: Ssh, keepAlive: boolean) {
    super({ keepAlive, maxSockets: keepAlive ? 1 : Number.POSITIVE_INFINITY });
    this.#ssh = ssh;
  }

  override createConnection(): Duplex {
    // Stub the socket methods that Node's HTTP agent calls on a connection that it keeps alive.
    const ignore = (): void => undefined;
    const methods = { ref: ignore, unref: ignore, setKeepAlive: ignore, setTimeout: ignore };
    return Object.assign(this.#ssh.connect(['docker', 'system', 'dial-stdio']), methods);
  }
}

/**
 * A client of another host's Docker. All methods throw TsflannelError (exit 1) if the connection fails, or Docker
 * returns an error.
 */
export class RemoteApi {
  readonly #ssh: Ssh;
  /** The HTTP agent for ordinary requests. Its single SSH session stays open, which keeps the SSH login alive. */
  readonly #shared: Agent;
  readonly #separate: Agent;
  #prefix = '';

  constructor(ssh: Ssh) {
    this.#ssh = ssh;
    this.#shared = new SshAgent(ssh, true);
    this.#separate = new SshAgent(ssh, false);
  }

  /** Logs in, and chooses the version of the API. */
  async open(signal: AbortSignal): Promise<void> {
    const { ApiVersion, MinAPIVersion } = await this.json('/version', versions, { signal });
    const minor = (version: string): number => Number(version.split('.')[1]);
    this.#prefix = `/v1.${Math.max(minor(MinAPIVersion), Math.min(minor(ApiVersion), PREFERRED_MINOR))}`;
  }

  async json<T>(path: string, parse: Parser<T>, call: Call = {}): Promise<T> {
    const text = await this.text(path, call);
    try {
      return parse(JSON.parse(text));
    } catch (error) {
      throw this.#rejection(`unexpected response (${messageOf(error)})`);
    }
  }

  async text(path: string, call: Call = {}): Promise<string> {
    return await this.#read(await this.send(path, call));
  }

  /** Returns a successful response, whose body the caller must read. */
  async send(path: string, call: Call = {}): Promise<IncomingMessage> {
    const { method = 'GET', signal = deadline(QUERY_TIMEOUT_MS), isSeparate = false } = call;
    const agent = isSeparate ? this.#separate : this.#shared;
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request({ agent, method, signal, host: 'docker', path: this.#prefix + path }, resolve)
        .on('error', reject)
        .end();
    }).catch((error: unknown) => this.lost(error));
    const { statusCode = 0 } = response;
    if (statusCode < 400) return response;
    const body = await this.#read(response);
    throw this.#rejection(/"message":"(.{1,500})"/.exec(body)?.[1] ?? `status ${statusCode} for ${path}`);
  }

  /** Throws the error for a connection that has failed. */
  async lost(cause: unknown): Promise<never> {
    throw await this.#ssh.failure(cause);
  }

  async #read(response: IncomingMessage): Promise<string> {
    const tooLong = (): Error => new Error(`a response exceeds ${RESPONSE_BYTES_MAX >> 20} MiB`);
    const body = await readBounded(response, RESPONSE_BYTES_MAX, tooLong).catch((error: unknown) =>
      this.lost(error),
    );
    return body.toString();
  }

  #rejection(reason: string): TsflannelError {
    const text = `Docker on ${this.#ssh.destination} returned an error: ${reason}.`;
    return TsflannelError.of('docker-engine', EXIT.failed, text, 'Correct this, then run the command again.');
  }
}
