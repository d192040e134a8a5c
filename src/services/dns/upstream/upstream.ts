/**
 * Sends DNS queries to an upstream resolver: a client's query for one of the few cluster names that may also exist
 * upstream, and the queries of the agent's own checks.
 */
import { constants } from 'node:os';
import { createGuard } from '../../../lib/async/supervisor.ts';
import { ExpiringMap } from '../../../lib/collections/expiring-map.ts';
import { type Ip, ipFamily } from '../../../lib/net/ip.ts';
import * as libc from '../../../linux/syscalls/libc.ts';
import { SOCK_DGRAM, type Socket, socketAddress } from '../../../linux/syscalls/socket.ts';
import type { System } from '../../../linux/system.ts';
import { markedSocket } from '../intercept/interceptor.ts';
import { DNS_PORT, isResponseTo } from '../resolve/message.ts';

export interface Resolver {
  readonly to: Ip;
  /** The interface of a link-local address. */
  readonly interfaceIndex: number;
}

/** Why queries cannot leave for a resolver: this host's firewall drops them, or no route leads there. */
export type Obstacle = 'dropped' | 'no route';

/** The most queries that wait for a response. Each holds a socket, and a container can send any number. */
const WAITING_MAX = 256;
const OBSTACLES_MAX = 16;
/** How long an obstacle is reported after the last query that met it. */
const OBSTACLE_MS = 60_000;
const { EAGAIN, EHOSTUNREACH, ENETUNREACH, EPERM } = constants.errno;

export class Upstream implements Disposable {
  readonly #system: Pick<System, 'openSocket'>;
  /** The functions that end the waiting queries. */
  readonly #waiting = new Set<(response: 'busy') => void>();
  readonly #obstacles = new ExpiringMap<Ip, readonly [Ip, Obstacle]>(OBSTACLE_MS, OBSTACLES_MAX);
  readonly #guard = createGuard();
  #isClosed = false;
  readonly #buffer = Buffer.alloc(0x1_0000);

  constructor(system: Pick<System, 'openSocket'>) {
    this.#system = system;
  }

  /** The resolvers that recent queries could not be sent to. */
  get obstacles(): readonly (readonly [Ip, Obstacle])[] {
    return this.#obstacles.values();
  }

  get isIdle(): boolean {
    return this.#waiting.size === 0;
  }

  /**
   * Sends a query. Resolves to the response; to null if none comes in time, and to `busy` if the agent has no
   * room for the query, or stops.
   */
  ask({ to, interfaceIndex }: Resolver, query: Buffer, timeoutMs: number): Promise<Buffer | null | 'busy'> {
    const socket =
      this.#waiting.size < WAITING_MAX && !this.#isClosed
        ? markedSocket(this.#system, ipFamily(to), 0, SOCK_DGRAM)
        : null;
    if (socket === null) return Promise.resolve('busy');
    return new Promise((resolve) => {
      const end = (response: Buffer | null | 'busy'): void => {
        clearTimeout(timer);
        socket.close();
        this.#waiting.delete(end);
        resolve(response);
      };
      const timer = setTimeout(end, timeoutMs, null);
      this.#waiting.add(end);
      const onReadable = (): void => {
        const response = this.#read(socket, query);
        if (response !== undefined) end(response);
      };
      socket.listen(() => this.#guard(onReadable));
      const isSent =
        socket.connect(socketAddress(to, DNS_PORT, interfaceIndex)) &&
        libc.send(socket.fd, query, query.length, 0) >= 0;
      this.#noteObstacle(to, isSent ? 0 : libc.errno());
      if (!isSent) end(null);
    });
  }

  [Symbol.dispose](): void {
    this.#isClosed = true;
    for (const end of this.#waiting) end('busy');
  }

  /** The response, if it has arrived; null if the kernel reports that none will, and undefined otherwise. */
  #read(socket: Socket, query: Buffer): Buffer | null | undefined {
    for (;;) {
      const length = socket.receive(this.#buffer, Buffer.alloc(0));
      if (length < 0) return libc.errno() === EAGAIN ? undefined : null;
      const message = this.#buffer.subarray(0, length);
      if (isResponseTo(query, message)) return Buffer.from(message);
    }
  }

  #noteObstacle(resolver: Ip, errno: number): void {
    if (errno === EPERM) this.#obstacles.set(resolver, [resolver, 'dropped']);
    else if (errno === ENETUNREACH || errno === EHOSTUNREACH)
      this.#obstacles.set(resolver, [resolver, 'no route']);
    else this.#obstacles.delete(resolver);
  }
}
