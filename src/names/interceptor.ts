/**
 * Intercepts the DNS queries of containers, and answers those about names of the container network in the resolver's place.
 * All other queries go on to the resolver that was asked, whose answers never pass here. ruleset.ts says how queries get
 * here, and why other names still work if the agent hangs or is killed.
 */
import { constants } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import { exec, output } from '../firewall/exec.ts';
import { type Cidr, cidrFamily } from '../net/cidr.ts';
import { FAMILIES, type Family, type Ip, ipFamily, toIp } from '../net/ip.ts';
import { PacketLog } from '../netlink/packet-log.ts';
import * as libc from '../sys/libc.ts';
import { ADDRESS_FAMILY, IPPROTO_RAW, SO_MARK, SOL_SOCKET, Socket } from '../sys/socket.ts';
import { Worker } from '../worker.ts';
import { replyTo } from './message.ts';
import type { NamedHost } from './names.ts';
import { type Datagram, readDatagram, writeDatagram } from './packet.ts';
import { PublicNames } from './public-names.ts';
import { readResolvers } from './resolvers.ts';
import {
  addResolvers,
  INTERCEPT_PORT,
  LOG_GROUP,
  NAMES_MARK,
  namesRuleset,
  noNamesRuleset,
  RELEASE_PORT,
} from './ruleset.ts';

export interface InterceptorOptions {
  /** All known hosts, this one first. */
  readonly hosts: () => readonly NamedHost[];
  /** The subnets that this host's containers may be in. With none, no query is answered. */
  readonly subnets: () => readonly Cidr[];
  /** Whether Docker sends the queries of containers from this host's own address. */
  readonly engineAsksAsHost: () => boolean;
  /** Called when DNS queries cannot be intercepted, and again each time the reason changes. */
  readonly onError: (error: unknown) => void;
}

/** The interval of the heartbeat packets that keep resolvers in the nftables set, whose entries expire after a second. */
const BEAT_MS = 250;
/** How soon a change of the host's resolvers is seen. */
const UPDATE_MS = 2_000;
/** How long interception pauses for a resolver that the agent cannot reach. Containers retry a query within this time. */
const RELEASED_MS = 10_000;
/** The wait at shutdown for queries that the kernel has already passed to us. */
const DRAIN_MS = 30;
const LOOPBACK: Readonly<Record<Family, Ip>> = { 4: toIp('127.0.0.1'), 6: toIp('::1') };
const { EPERM, ENETUNREACH, EHOSTUNREACH } = constants.errno;

/** A resolver that queries cannot reach from this host: the firewall drops them, or no route leads there. */
export interface Unreached {
  readonly resolver: Ip;
  readonly reason: 'dropped' | 'no route';
}

export class Interceptor implements AsyncDisposable {
  /** The numbers of DNS queries since the start. */
  readonly counters: { answered: number; passedOn: number } = { answered: 0, passedOn: 0 };
  readonly #options: InterceptorOptions;
  readonly #sockets: Readonly<Record<Family, Socket | null>>;
  readonly #setUp: Worker;
  readonly #heartbeat: Worker;
  readonly #public = new PublicNames();
  /** The rules that this process has written, by family. */
  readonly #rules = new Map<Family, string>();
  /** The resolvers to which the last query could not be forwarded, with the time at which interception resumes. */
  readonly #unreached = new Map<Ip, { readonly reason: Unreached['reason']; readonly untilMs: number }>();
  #packetLog: PacketLog | null = null;
  #resolvers: readonly Ip[] = [];

  /** Opens its sockets in the network namespace of this process. */
  constructor(options: InterceptorOptions) {
    this.#options = options;
    this.#sockets = { 4: openRawSocket(4), 6: openRawSocket(6) };
    this.#setUp = new Worker({
      intervalMs: UPDATE_MS,
      run: () => this.#update(),
      onError: options.onError,
    });
    this.#setUp.wake();
    this.#heartbeat = new Worker({
      intervalMs: BEAT_MS,
      run: async () => this.#beat(),
      onError: options.onError,
    });
  }

  /** The error that keeps DNS queries from being intercepted; null if interception works. */
  get error(): unknown {
    return this.#setUp.error;
  }

  get unreached(): readonly Unreached[] {
    return this.#resolvers.flatMap((resolver) => {
      const reason = this.#unreached.get(resolver)?.reason;
      return reason === undefined ? [] : [{ resolver, reason }];
    });
  }

  /** Updates the rules. To be called when the subnets may have changed. */
  wake(): void {
    this.#setUp.wake();
  }

  /** Stops intercepting, so that queries reach the resolvers directly again, then closes the sockets. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#heartbeat.close();
    await this.#setUp.close();
    if (this.#packetLog !== null) {
      this.#signal(RELEASE_PORT);
      await delay(DRAIN_MS);
      this.#packetLog.close();
    }
    for (const family of FAMILIES) this.#sockets[family]?.close();
  }

  async #update(): Promise<void> {
    this.#resolvers = readResolvers();
    // Opens the packet log before writing the rules: queries logged without a reader would be lost.
    this.#packetLog ??= new PacketLog(LOG_GROUP, (packet) => this.#onQuery(packet));
    for (const family of FAMILIES) await this.#writeRules(family);
    this.#beat();
  }

  async #writeRules(family: Family): Promise<void> {
    const [first, ...others] = this.#options.subnets().filter((subnet) => cidrFamily(subnet) === family);
    const wanted =
      first === undefined
        ? noNamesRuleset(family)
        : namesRuleset([first, ...others], this.#options.engineAsksAsHost());
    // Where there was never a subnet of the family, there is nothing to remove.
    if (wanted === this.#rules.get(family) || (first === undefined && !this.#rules.has(family))) return;
    // Fills the resolver set along with the table, or names would be unknown until the next heartbeat.
    const resolvers = first === undefined ? [] : this.#intercepted(family);
    await output(exec, ['nft', '-f', '-'], wanted + addResolvers(resolvers));
    this.#rules.set(family, wanted);
  }

  #beat(): void {
    const missing = this.#signal(INTERCEPT_PORT);
    if (missing.length === 0) return;
    for (const family of missing) this.#rules.delete(family);
    this.#setUp.wake();
  }

  /**
   * Sends one control packet for each resolver; `toPort` tells our nftables rules to start or stop intercepting its
   * queries. The rules drop these packets, so a successful send shows that the rules are missing. Returns the address
   * families in which they are missing.
   */
  #signal(toPort: number): readonly Family[] {
    return FAMILIES.filter((family) => {
      if (!this.#rules.has(family)) return false;
      const results = this.#intercepted(family).map((resolver) => this.#send(signalPacket(resolver, toPort)));
      return results.includes('sent');
    });
  }

  #onQuery(packet: Buffer): void {
    const query = readDatagram(packet);
    if (query === null) return;
    const reply = replyTo(this.#options.hosts(), query.payload);
    if (reply === null) this.#passOn(query);
    else if (reply.publicName === null) this.#answer(query, reply.message);
    else this.#askPublic(query, reply.message, reply.publicName);
  }

  /** Handles a name that may also be public: forwards the query if the public DNS has the name, else answers it here. */
  #askPublic(query: Datagram, message: Buffer, name: string): void {
    const known = this.#public.get(name);
    if (known === true || (known === 'asked' && this.#public.asksFrom(query.fromPort))) {
      this.#passOn(query);
      return;
    }
    if (known === false) {
      this.#answer(query, message);
      return;
    }
    const answer = this.#public.ask(name, query.to);
    // Too many public lookups are pending. Drop the query, as a guessed answer could be wrong; the client retries.
    if (answer === null) return;
    // The bytes of the packet are valid only during this call.
    const kept = { ...query, payload: Buffer.from(query.payload) };
    void answer.then((isPublic) => (isPublic ? this.#passOn(kept) : this.#answer(kept, message)));
  }

  #answer({ from, fromPort, to, toPort }: Datagram, payload: Buffer): void {
    this.counters.answered += 1;
    this.#send({ from: to, fromPort: toPort, to: from, toPort: fromPort, payload });
  }

  #passOn(query: Datagram): void {
    this.counters.passedOn += 1;
    const result = this.#send(query);
    const resolver = query.to;
    if (result === 'sent') this.#unreached.delete(resolver);
    else if (result !== 'unsent') this.#release(resolver, result);
  }

  /**
   * Stops intercepting queries to a resolver that the agent cannot reach. Containers are better off asking directly:
   * the FORWARD chain may accept packets that OUTPUT drops, and if there is no route they get an error at once.
   */
  #release(resolver: Ip, reason: Unreached['reason']): void {
    this.#send(signalPacket(resolver, RELEASE_PORT));
    this.#unreached.set(resolver, { reason, untilMs: performance.now() + RELEASED_MS });
  }

  #intercepted(family: Family): readonly Ip[] {
    const isReleased = (resolver: Ip): boolean =>
      (this.#unreached.get(resolver)?.untilMs ?? 0) > performance.now();
    return this.#resolvers.filter((resolver) => ipFamily(resolver) === family && !isReleased(resolver));
  }

  /** Sends a datagram with any source address. `unsent` stands for all other failures, such as a full buffer. */
  #send(datagram: Datagram): 'sent' | 'unsent' | Unreached['reason'] {
    const socket = this.#sockets[ipFamily(datagram.to)];
    if (socket === null) return 'unsent';
    if (socket.sendTo(datagram.to, writeDatagram(datagram))) return 'sent';
    const errno = libc.errno();
    if (errno === EPERM) return 'dropped';
    return errno === ENETUNREACH || errno === EHOSTUNREACH ? 'no route' : 'unsent';
  }
}

/** The packet that tells our rules to intercept or release the queries to a resolver. */
function signalPacket(resolver: Ip, port: number): Datagram {
  const to = LOOPBACK[ipFamily(resolver)];
  return { from: resolver, fromPort: port, to, toPort: port, payload: Buffer.alloc(0) };
}

/** Opens a socket that sends whole IP packets with our mark. Null if the kernel refuses: no privilege, or no such family. */
function openRawSocket(family: Family): Socket | null {
  const socket = Socket.open(ADDRESS_FAMILY[family], IPPROTO_RAW);
  if (socket?.setOption(SOL_SOCKET, SO_MARK, NAMES_MARK)) return socket;
  socket?.close();
  return null;
}
