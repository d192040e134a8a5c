/**
 * The connections to a container engine's socket. A new one is opened only while the engine is known to run: systemd
 * listens at the socket of a stopped Docker, and starts it again for anybody who connects.
 */
import { setMaxListeners } from 'node:events';
import { Agent } from 'node:http';
import { connect, Socket } from 'node:net';
import { settlesWithin } from '../../lib/async/deadline.ts';
import { serial } from '../../lib/async/serial.ts';

/** Gives each request a connection. */
export interface Calls {
  run<T>(call: (agent: Agent) => Promise<T>): Promise<T>;
  destroy(): void;
}

/** How long one request may hold up the next. */
export const PATIENCE_MS = 500;
/** How many slow requests may keep a connection of their own. Beyond that, a slow request blocks the queue. */
const LATE_CALLS_MAX = 1_024;

/**
 * Sends requests in turn over one connection. A request that takes longer than `PATIENCE_MS` keeps that connection,
 * and the following requests get a new one.
 */
export class SharedConnection implements Calls {
  readonly #end = Promise.withResolvers<void>();
  /** Resolves when the connection for the next request has closed. */
  readonly ended: Promise<void> = this.#end.promise;
  readonly #path: string;
  readonly #signal: AbortSignal;
  readonly #mayConnect: () => Promise<boolean>;
  readonly #enqueue = serial();
  readonly #setAside = new Set<Connection>();
  #current: Connection;
  #lastCall: Promise<unknown> = Promise.resolve();
  #lastCallAtMs = 0;
  #isDestroyed = false;

  /** `mayConnect` tells whether the engine still runs, so that a further connection is harmless. */
  constructor(path: string, signal: AbortSignal, mayConnect: () => Promise<boolean>) {
    this.#path = path;
    this.#signal = signal;
    setMaxListeners(0, signal); // each connection listens to it
    this.#mayConnect = mayConnect;
    this.#current = this.#open();
  }

  async run<T>(call: (agent: Agent) => Promise<T>): Promise<T> {
    // The queue waits until a request is sent, and not for its response.
    const { response } = await this.#enqueue(async () => {
      await this.#makeWay();
      const sent = call(this.#current);
      this.#lastCall = sent.catch(() => undefined);
      this.#lastCallAtMs = performance.now();
      return { response: sent };
    });
    return await response;
  }

  destroy(): void {
    this.#isDestroyed = true;
    for (const connection of [this.#current, ...this.#setAside]) connection.destroy();
  }

  async #makeWay(): Promise<void> {
    let waitMs = Math.max(0, this.#lastCallAtMs + PATIENCE_MS - performance.now());
    while (!(await settlesWithin(this.#lastCall, waitMs))) {
      const canReplace = this.#setAside.size < LATE_CALLS_MAX && (await this.#mayConnect());
      if (canReplace && !this.#isDestroyed) return this.#replace();
      waitMs = PATIENCE_MS;
    }
  }

  #replace(): void {
    const busy = this.#current;
    this.#current = this.#open();
    this.#setAside.add(busy);
    void this.#lastCall.then(() => {
      this.#setAside.delete(busy);
      busy.destroy();
    });
  }

  #open(): Connection {
    const connection = new Connection(this.#path, this.#signal, { keepAlive: true });
    void connection.ended.then(() => {
      if (connection === this.#current) this.#end.resolve();
    });
    return connection;
  }
}

/** An HTTP agent with one connection, opened at once and never reopened. Node's own agent would reconnect. */
export class Connection extends Agent {
  readonly ended: Promise<unknown>;
  readonly #socket: Socket;
  #isTaken = false;

  constructor(path: string, signal: AbortSignal, options: { readonly keepAlive: boolean }) {
    super({ ...options, maxSockets: 1 });
    this.#socket = connect({ path, signal });
    // A socket error is reported by the request in progress.
    this.#socket.on('error', () => undefined);
    this.ended = new Promise((resolve) => this.#socket.once('close', resolve));
  }

  override createConnection(...[, done]: Parameters<Agent['createConnection']>): Socket | undefined {
    if (!this.#isTaken && !this.#socket.destroyed) {
      this.#isTaken = true;
      return this.#socket;
    }
    done?.(endedError(), this.#socket);
    return undefined;
  }

  override destroy(): void {
    this.#socket.destroy();
    super.destroy();
  }
}

/** An HTTP agent that opens a connection for each request, until it is destroyed. */
export class ConnectionPerCall extends Agent implements Calls {
  readonly #path: string;
  #isDestroyed = false;

  constructor(path: string) {
    super({ keepAlive: false });
    this.#path = path;
  }

  run<T>(call: (agent: Agent) => Promise<T>): Promise<T> {
    return call(this);
  }

  override createConnection(...[, done]: Parameters<Agent['createConnection']>): Socket | undefined {
    if (!this.#isDestroyed) return connect({ path: this.#path });
    done?.(endedError(), new Socket());
    return undefined;
  }

  override destroy(): void {
    this.#isDestroyed = true;
    super.destroy();
  }
}

function endedError(): Error {
  return Object.assign(new Error('the connection has ended'), { code: 'ECONNRESET' });
}
