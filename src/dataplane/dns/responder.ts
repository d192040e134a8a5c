/** Responds to each query that the kernel hands over: with the cluster's addresses, or with what the resolver says. */
import { type Ip, ipToBytes } from '../../lib/net/ip.ts';
import type { Attribution, Sender } from './attribution.ts';
import { addressesOf, fullName, type Holder } from './directory.ts';
import { ExpiringMap } from './expiring-map.ts';
import type { Query } from './interceptor.ts';
import type { LocalContainer } from './local-containers.ts';
import {
  type Client,
  domainName,
  dottedName,
  foreignProject,
  isInDomain,
  type Meaning,
  type Scope,
  shortName,
  shortNameForAll,
  shortNameForHost,
  usable,
} from './lookup.ts';
import {
  type Answer,
  deniesName,
  hasRecords,
  type Question,
  readQuestion,
  reverseAddress,
  saysNameExists,
  TYPE,
  writeAnswer,
} from './message.ts';
import type { Upstream } from './upstream.ts';
import type { Usage } from './usage.ts';

export interface ResponderOptions {
  readonly scope: () => Scope;
  readonly containers: () => readonly LocalContainer[];
  /** Whether Docker has stopped responding, so that waiting for it is of no use. */
  readonly isDockerStuck: () => boolean;
  readonly attribution: Pick<Attribution, 'senderOf'>;
  readonly upstream: Pick<Upstream, 'ask'>;
  readonly usage: Usage;
  readonly respond: (query: Query, response: Buffer) => void;
  /** Called when `usage` has a new name. */
  readonly onUsage: () => void;
  /** Called when a container gets the address of another container for a short name. */
  readonly onShortName: (query: Query, name: string) => void;
}

/** How long a query waits for Docker to describe its sender. Clients have retried it by then. */
const HOLD_MS = 5_000;
const HELD_MAX = 1_024;
/** How long the resolver has to respond, and how long if the cluster's response is the more likely one to be wanted. */
const RELAY_MS = 5_000;
const PRIORITY_MS = 1_000;
/** How long it is remembered that a resolver does not know a name with a dot. */
const UNKNOWN_MS = 60_000;
const UNKNOWN_MAX = 4_096;

/** The cluster's response to a query that the resolver gets first. */
interface Alternative {
  readonly answer: Answer;
  readonly holders: readonly Holder[];
  /**
   * What to do if the resolver fails or does not respond, and so may know the name after all. `fail on silence` takes a failure
   * for a denial, because that is how systemd-resolved rejects a short name.
   */
  readonly otherwise: 'answer' | 'fail on silence' | 'fail';
}

export class Responder {
  /** The numbers of queries since the start. */
  readonly counters: { answered: number; passedOn: number } = { answered: 0, passedOn: 0 };
  readonly #options: ResponderOptions;
  readonly #held = new ExpiringMap<Query, Query>(HOLD_MS, HELD_MAX);
  /** The queries that a resolver is working on, by name and type, with the addresses of these resolvers. */
  readonly #underWay = new Map<string, Ip[]>();
  readonly #unknownToResolver = new ExpiringMap<string, true>(UNKNOWN_MS, UNKNOWN_MAX);

  constructor(options: ResponderOptions) {
    this.#options = options;
  }

  handle(query: Query): void {
    if (!this.#tryToRespond(query)) this.#held.set(query, query);
  }

  /** Tries again the queries that wait for Docker. To be called when Docker has been read. */
  retry(): void {
    for (const query of this.#held.values()) if (this.#tryToRespond(query)) this.#held.delete(query);
  }

  /** Returns false if the query has to wait. */
  #tryToRespond(query: Query): boolean {
    const question = readQuestion(query.payload);
    if (question === null) void this.#passOn(query, null);
    else if (isInDomain(question.name)) this.#domainName(query, question);
    else if (question.name.includes('.')) this.#dottedName(query, question);
    else {
      const sender = this.#options.attribution.senderOf(query);
      if (sender.kind === 'pending' && !this.#options.isDockerStuck()) return false;
      this.#shortName(query, question, sender);
    }
    return true;
  }

  #domainName(query: Query, question: Question): void {
    const askingProject = (): string | null => {
      const sender = this.#options.attribution.senderOf(query);
      return sender.kind === 'container' ? (sender.clients[0]?.project ?? null) : null;
    };
    const holders = domainName(this.#options.scope().directory, question.name, askingProject);
    this.#answer(query, question, answerWith(holders));
  }

  /** A host's address and name belong to its LAN first, and `web.app` may be a public site. */
  #dottedName(query: Query, question: Question): void {
    const { name, type } = question;
    const { directory } = this.#options.scope();
    const ip = type === TYPE.ptr ? reverseAddress(name) : null;
    const owner = ip && directory.holderOf(ip);
    const holders = owner ? [owner] : (dottedName(directory, name) ?? []);
    const answer: Answer = owner ? { kind: 'name', name: fullName(owner) } : answerWith(holders);
    const isOfHost = holders.some(({ container }) => container === null);
    if (holders.length === 0) void this.#passOn(query, question);
    else if (owner?.container || this.#unknownToResolver.get(`${query.to} ${name}`))
      this.#answer(query, question, answer);
    else
      void this.#askResolverFirst(query, question, {
        answer,
        holders,
        otherwise: isOfHost ? 'fail' : 'answer',
      });
  }

  #shortName(query: Query, question: Question, sender: Sender): void {
    const { name, type } = question;
    const scope = this.#options.scope();
    const containers = (): readonly LocalContainer[] =>
      this.#options.containers().filter(({ isRunning }) => isRunning);
    let meaning: Meaning = null;
    if (sender.kind === 'container' || sender.kind === 'unknown')
      meaning = shortNameForAll(scope, sender.clients, name);
    // A query of the host to another machine may come from a resolver, which would cache the response for its clients.
    else if (sender.kind === 'host' && query.origin === 'host-local' && !this.#isForwarded(query, question))
      meaning = shortNameForHost(scope, containers(), name);

    if (meaning === null || type === TYPE.ptr) {
      const mayBeOurs = (client: LocalContainer): boolean =>
        client.usesDockerDns && (shortName(scope, client, name)?.length ?? 0) > 0;
      // A client retries a dropped query, and by then its sender is recorded.
      if (sender.kind !== 'host' || !sender.isUnsure || !containers().some(mayBeOurs))
        void this.#passOn(query, question);
    } else if (sender.kind === 'container') {
      this.#answer(query, question, answerWith(meaning));
      this.#noteUse(query, name, sender.clients[0], meaning);
    } else {
      const otherwise = sender.kind === 'host' ? 'fail on silence' : 'answer';
      void this.#askResolverFirst(query, question, {
        answer: answerWith(meaning),
        holders: meaning,
        otherwise,
      });
    }
  }

  /** Whether one resolver of this host may be forwarding to another a query that the agent has given it. */
  #isForwarded({ to }: Query, { name, type }: Question): boolean {
    return this.#underWay.get(`${name} ${type}`)?.some((resolver) => resolver !== to) ?? false;
  }

  #noteUse(
    query: Query,
    name: string,
    client: Client | LocalContainer | undefined,
    meaning: readonly Holder[],
  ): void {
    const wasAnswered = meaning.length > 0;
    if (meaning.some(({ container }) => container !== null)) this.#options.onShortName(query, name);
    if (client === undefined || !('id' in client)) return;
    const holders = wasAnswered ? meaning : this.#options.scope().directory.containersNamed(name);
    const project = foreignProject(client, holders);
    const { crossings } = this.#options.usage;
    const key = `${client.id} ${name}`;
    if (project === null) crossings.delete(key);
    else crossings.set(key, { container: client.name, name, project, wasAnswered });
  }

  /** Sends the resolver's response if it knows the name, and otherwise the cluster's. */
  async #askResolverFirst(
    query: Query,
    question: Question,
    { answer, holders, otherwise }: Alternative,
  ): Promise<void> {
    const { name, type } = question;
    const isDotted = name.includes('.');
    const response = await this.#ask(query, question, otherwise === 'answer' ? PRIORITY_MS : RELAY_MS);
    if (response === 'busy') return; // a guess could be wrong, and the client retries
    if (response === null && otherwise !== 'answer')
      return this.#answer(query, question, { kind: 'failure' });
    if (response === null || (otherwise === 'fail' ? deniesName(response) : !saysNameExists(response))) {
      if (isDotted) this.#unknownToResolver.set(`${query.to} ${name}`, true);
      return this.#answer(query, question, answer);
    }
    this.#relay(query, question, response);
    // A response with our own address may be one that the resolver has got from us.
    const isOurs = holders.flatMap(addressesOf).some((ip) => response.includes(Buffer.from(ipToBytes(ip))));
    if (isDotted && (type === TYPE.a || type === TYPE.aaaa) && hasRecords(response) && !isOurs)
      this.#note('external', name);
  }

  async #passOn(query: Query, question: Question | null): Promise<void> {
    const response = await this.#ask(query, question, RELAY_MS);
    if (response !== null && response !== 'busy') this.#relay(query, question, response);
  }

  async #ask(query: Query, question: Question | null, timeoutMs: number): Promise<Buffer | null | 'busy'> {
    const key = `${question?.name} ${question?.type}`;
    const resolvers = this.#underWay.get(key) ?? [];
    this.#underWay.set(key, resolvers);
    resolvers.push(query.to);
    const response = await this.#options.upstream.ask(query, query.payload, timeoutMs);
    resolvers.splice(resolvers.indexOf(query.to), 1);
    if (resolvers.length === 0) this.#underWay.delete(key);
    return response;
  }

  #relay(query: Query, question: Question | null, response: Buffer): void {
    this.counters.passedOn += 1;
    this.#options.respond(query, response);
    if (question !== null && query.origin !== 'container') this.#note('passedOn', question.name);
  }

  #answer(query: Query, question: Question, answer: Answer): void {
    this.counters.answered += 1;
    this.#options.respond(query, writeAnswer(query.payload, question, answer));
    if (answer.kind === 'addresses' && !isInDomain(question.name)) this.#note('answered', question.name);
  }

  #note(kind: 'answered' | 'passedOn' | 'external', name: string): void {
    if (this.#options.usage[kind].set(name, true)) this.#options.onUsage();
  }
}

function answerWith(holders: readonly Holder[]): Answer {
  if (holders.length === 0) return { kind: 'no such name' };
  const addresses = usable(holders, Math.random).flatMap(addressesOf);
  return addresses.length === 0 ? { kind: 'failure' } : { kind: 'addresses', addresses };
}
