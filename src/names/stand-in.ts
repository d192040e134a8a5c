/**
 * Stands in for the resolvers of this host where a container asks for a name of the container network. All other questions
 * go on to the resolver that was asked, whose answers never pass here. ruleset.ts says how questions come in, and why an
 * agent that hangs or was killed is in nobody's way.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { exec, output } from '../firewall/exec.ts';
import { type Cidr, cidrFamily } from '../net/cidr.ts';
import { FAMILIES, type Family, type Ip, ipFamily, toIp } from '../net/ip.ts';
import { PacketLog } from '../netlink/packet-log.ts';
import { Worker } from '../worker.ts';
import { replyTo } from './answer.ts';
import type { NamedHost } from './names.ts';
import { type Datagram, readDatagram, writeDatagram } from './packet.ts';
import { PublicNames } from './public-names.ts';
import { RawSocket, type Sent } from './raw-socket.ts';
import {
  LOG_GROUP,
  NAMES_MARK,
  namesRuleset,
  noNamesRuleset,
  STAND_BACK_PORT,
  STAND_IN_PORT,
  standInRuleset,
} from './ruleset.ts';

export interface StandInOptions {
  /** All known hosts, this one first. */
  readonly hosts: () => readonly NamedHost[];
  /** The subnets that this host's containers may be in. With none, no query is answered. */
  readonly subnets: () => readonly Cidr[];
  /** Whether Docker sends the questions of containers from this host's own address. */
  readonly engineAsksAsHost: () => boolean;
  readonly readResolvers: () => Promise<readonly Ip[]>;
  /** Called when containers get no answers here, each time the reason changes. */
  readonly onError: (error: unknown) => void;
}

/** The heartbeat interval: four times in the second for which a resolver stays in the kernel's set. */
const BEAT_MS = 250;
/** How soon a change of the host's resolvers is seen. */
const LOOK_MS = 2_000;
/** How long queries to a resolver that we cannot reach are not intercepted. Containers retry a query sooner than that. */
const ASIDE_MS = 10_000;
/** The wait at shutdown for queries that the kernel has already passed to us. */
const DRAIN_MS = 30;
const LOOPBACK: Readonly<Record<Family, Ip>> = { 4: toIp('127.0.0.1'), 6: toIp('::1') };
const NOTHING: Buffer = Buffer.alloc(0);

/** A resolver that questions do not get to from here: the firewall drops them, or no route leads there. */
export interface Unreached {
  readonly resolver: Ip;
  readonly reason: 'dropped' | 'no route';
}

export class StandIn implements AsyncDisposable {
  /** The numbers of DNS queries since the start. */
  readonly counters: { answered: number; passedOn: number } = { answered: 0, passedOn: 0 };
  readonly #options: StandInOptions;
  readonly #sockets: Readonly<Record<Family, RawSocket | null>>;
  readonly #looking: Worker;
  readonly #beat: NodeJS.Timeout;
  readonly #public = new PublicNames();
  /** The rules that stand, as far as this process has written them. */
  readonly #rules = new Map<Family, string>();
  /** Resolvers that the last question did not get to, and when we stand in for them again. */
  readonly #unreached = new Map<Ip, { readonly reason: Unreached['reason']; readonly untilMs: number }>();
  #questions: PacketLog | null = null;
  #resolvers: readonly Ip[] = [];

  /** Works in the network namespace of this process. */
  constructor(options: StandInOptions) {
    this.#options = options;
    this.#sockets = { 4: RawSocket.open(4, NAMES_MARK), 6: RawSocket.open(6, NAMES_MARK) };
    this.#looking = new Worker({
      intervalMs: LOOK_MS,
      run: () => this.#look(),
      onError: options.onError,
    });
    this.#looking.wake();
    this.#beat = setInterval(() => this.#standIn(), BEAT_MS);
  }

  /** Why containers get no answers here; null if they do. */
  get error(): unknown {
    return this.#looking.error;
  }

  get unreached(): readonly Unreached[] {
    return this.#resolvers.flatMap((resolver) => {
      const reason = this.#unreached.get(resolver)?.reason;
      return reason === undefined ? [] : [{ resolver, reason }];
    });
  }

  /** Updates the rules. To be called when the subnets may have changed. */
  wake(): void {
    this.#looking.wake();
  }

  /** Hands queries back to the resolvers, then closes the sockets. */
  async [Symbol.asyncDispose](): Promise<void> {
    clearInterval(this.#beat);
    await this.#looking.close();
    if (this.#questions !== null) {
      this.#tell(STAND_BACK_PORT);
      await delay(DRAIN_MS);
      this.#questions.close();
    }
    for (const family of FAMILIES) this.#sockets[family]?.close();
  }

  async #look(): Promise<void> {
    this.#resolvers = await this.#options.readResolvers();
    // Opens the packet log before writing the rules: queries logged without a reader would be lost.
    this.#questions ??= PacketLog.open(LOG_GROUP, (packet) => this.#take(packet));
    for (const family of FAMILIES) await this.#writeRules(family);
    this.#standIn();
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
    const resolvers = first === undefined ? [] : this.#standsInFor(family);
    await output(exec, ['nft', '-f', '-'], wanted + standInRuleset(resolvers));
    this.#rules.set(family, wanted);
  }

  #standIn(): void {
    const missing = this.#tell(STAND_IN_PORT);
    if (missing.length === 0) return;
    for (const family of missing) this.#rules.delete(family);
    this.#looking.wake();
  }

  /**
   * Tells the kernel, by one packet each, for which resolvers we stand in or no longer do. Our rules drop these packets, so
   * one that is sent shows that the rules are missing. Returns the families in which they are missing.
   */
  #tell(toPort: number): readonly Family[] {
    return FAMILIES.filter((family) => {
      if (!this.#rules.has(family)) return false;
      const to = LOOPBACK[family];
      const results = this.#standsInFor(family).map((from) =>
        this.#send({ from, fromPort: toPort, to, toPort, payload: NOTHING }),
      );
      return results.includes('sent');
    });
  }

  #take(packet: Buffer): void {
    const question = readDatagram(packet);
    if (question === null) return;
    const reply = replyTo(this.#options.hosts(), question.payload);
    if (reply === null) this.#passOn(question);
    else if (reply.publicName === null) this.#answer(question, reply.message);
    else this.#askPublic(question, reply.message, reply.publicName);
  }

  /** Answers only if the public DNS does not have the name. */
  #askPublic(question: Datagram, message: Buffer, name: string): void {
    const known = this.#public.get(name);
    if (known === true || (known === 'asked' && this.#public.asksFrom(question.fromPort))) {
      this.#passOn(question);
      return;
    }
    if (known === false) {
      this.#answer(question, message);
      return;
    }
    const answer = this.#public.ask(name, question.to);
    // In a flood the question is dropped, and its sender repeats it. Either answer could be the wrong one.
    if (answer === null) return;
    // The bytes of the packet are valid only during this call.
    const kept = { ...question, payload: Buffer.from(question.payload) };
    void answer.then((isPublic) => (isPublic ? this.#passOn(kept) : this.#answer(kept, message)));
  }

  #answer({ from, fromPort, to, toPort }: Datagram, payload: Buffer): void {
    this.counters.answered += 1;
    this.#send({ from: to, fromPort: toPort, to: from, toPort: fromPort, payload });
  }

  #passOn(question: Datagram): void {
    this.counters.passedOn += 1;
    const result = this.#send(question);
    const resolver = question.to;
    if (result === 'sent') this.#unreached.delete(resolver);
    else if (result !== 'unsent') this.#standAside(resolver, result);
  }

  /**
   * Stops intercepting queries to a resolver that we cannot reach. An OUTPUT rule may drop packets that FORWARD accepts,
   * and without a route the kernel gives containers an error at once.
   */
  #standAside(resolver: Ip, reason: Unreached['reason']): void {
    const to = LOOPBACK[ipFamily(resolver)];
    this.#send({ from: resolver, fromPort: STAND_BACK_PORT, to, toPort: STAND_BACK_PORT, payload: NOTHING });
    this.#unreached.set(resolver, { reason, untilMs: performance.now() + ASIDE_MS });
  }

  #standsInFor(family: Family): readonly Ip[] {
    const isAside = (resolver: Ip): boolean =>
      (this.#unreached.get(resolver)?.untilMs ?? 0) > performance.now();
    return this.#resolvers.filter((resolver) => ipFamily(resolver) === family && !isAside(resolver));
  }

  #send(datagram: Datagram): Sent {
    return this.#sockets[ipFamily(datagram.to)]?.send(datagram.to, writeDatagram(datagram)) ?? 'unsent';
  }
}
