/**
 * Finds out which of our names also exist in the public DNS: `web.app` may be both a container on the host `app` and a
 * public web site. Asks the resolver that the container asked, and caches the answer for a minute.
 */
import { randomBytes } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { type Ip, ipFamily } from '../net/ip.ts';
import { saysNameExists, writeQuery } from './message.ts';

const DNS_PORT = 53;
const TIMEOUT_MS = 1_000;
const TTL_MS = 60_000;
/** The most names to cache. Only names that exist in the cluster are looked up, and no cluster has this many. */
const NAMES_MAX = 65_536;
/** The most queries that wait for the public DNS. Each may hold a socket, and a container can send any number. */
const WAITING_MAX = 256;

interface Known {
  readonly answer: Promise<boolean>;
  isPublic: boolean | 'asked';
  readonly untilMs: number;
}

export class PublicNames {
  readonly #known = new Map<string, Known>();
  /** The source ports of the queries that are under way. */
  readonly #ports = new Set<number>();
  #waiting = 0;

  /**
   * Whether one of our own public DNS lookups is using this source port. The interceptor needs to know, because it
   * receives those queries like any other query of this host.
   */
  asksFrom(port: number): boolean {
    return this.#ports.has(port);
  }

  /** Whether the public DNS has the name: `asked` while the answer is pending, undefined if none is cached. */
  get(name: string): boolean | 'asked' | undefined {
    const known = this.#known.get(name);
    return known !== undefined && known.untilMs > performance.now() ? known.isPublic : undefined;
  }

  /** Asks the resolver whether the public DNS has the name. No answer counts as no. Null if too many queries wait. */
  ask(name: string, resolver: Ip): Promise<boolean> | null {
    if (this.#waiting >= WAITING_MAX) return null;
    this.#waiting += 1;
    return this.#askOnce(name, resolver).finally(() => {
      this.#waiting -= 1;
    });
  }

  #askOnce(name: string, resolver: Ip): Promise<boolean> {
    const known = this.#known.get(name);
    if (known?.isPublic === 'asked') return known.answer;
    if (this.#known.size >= NAMES_MAX) this.#known.clear();
    const answer = this.#isPublic(name, resolver);
    const entry: Known = { answer, isPublic: 'asked', untilMs: performance.now() + TTL_MS };
    this.#known.set(name, entry);
    void answer.then((yes) => {
      entry.isPublic = yes;
    });
    return answer;
  }

  /**
   * Asks `resolver` whether the name exists; false on an error or timeout. Uses its own socket because `asksFrom`
   * recognises our queries by source port, which Node's resolver does not expose.
   */
  async #isPublic(name: string, resolver: Ip): Promise<boolean> {
    const socket = createSocket(ipFamily(resolver) === 4 ? 'udp4' : 'udp6');
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    let port = 0;
    try {
      socket.on('error', () => undefined); // an error after the timeout must not end the process
      socket.connect(DNS_PORT, resolver);
      await once(socket, 'connect', { signal });
      port = socket.address().port;
      this.#ports.add(port);
      const query = writeQuery(randomBytes(2), name);
      socket.send(query);
      const [answer] = await once(socket, 'message', { signal });
      return saysNameExists(answer, query);
    } catch {
      return false; // the resolver is silent or out of reach
    } finally {
      this.#ports.delete(port);
      socket.close();
    }
  }
}
