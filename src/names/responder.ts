/** Responds to each query that the kernel hands over: with the cluster's addresses, or with what the resolver says. */
import { type Ip, ipToBytes } from '../net/ip.ts';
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
/** How long the resolver has to respond if its response is the only one, and if the cluster's is the alternative. */
const RELAY_MS = 5_000;
const PRIORITY_MS = { dotted: 1_000, short: 3_000 } as const;
/** How long it is remembered that a resolver does not know a name with a dot. */
const UNKNOWN_MS = 60_000;
const UNKNOWN_MAX = 4_096;

export class Responder {
  /** The numbers of queries since the start. */
  readonly counters: { answered: number; passedOn: number } = { answered: 0, passedOn: 0 };
  readonly #options: ResponderOptions;
  readonly #held = new ExpiringMap<Query, Query>(HOLD_MS, HELD_MAX);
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
    if (holders.length === 0) void this.#passOn(query, name);
    else if (owner?.container || this.#unknownToResolver.get(`${query.to} ${name}`))
      this.#answer(query, question, answer);
    else void this.#askResolverFirst(query, question, answer, holders.flatMap(addressesOf));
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
    else if (sender.kind === 'host' && query.origin === 'host-local')
      meaning = shortNameForHost(scope, containers(), name);

    if (meaning === null || type === TYPE.ptr) {
      const mayBeOurs = (client: LocalContainer): boolean =>
        client.usesDockerDns && (shortName(scope, client, name)?.length ?? 0) > 0;
      // A client retries a dropped query, and by then its sender is recorded.
      if (sender.kind !== 'host' || !sender.isUnsure || !containers().some(mayBeOurs))
        void this.#passOn(query, name);
    } else if (sender.kind === 'container') {
      this.#answer(query, question, answerWith(meaning));
      this.#noteUse(query, name, sender.clients[0], meaning);
    } else void this.#askResolverFirst(query, question, answerWith(meaning), []);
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

  /** Sends the resolver's response if it knows the name, and otherwise `answer`. */
  async #askResolverFirst(
    query: Query,
    question: Question,
    answer: Answer,
    addresses: readonly Ip[],
  ): Promise<void> {
    const { name, type } = question;
    const form = name.includes('.') ? 'dotted' : 'short';
    const response = await this.#options.upstream.ask(query, query.payload, PRIORITY_MS[form]);
    if (response === 'busy') return; // a guess could be wrong, and the client retries
    if (response === null || !saysNameExists(response)) {
      if (form === 'dotted') this.#unknownToResolver.set(`${query.to} ${name}`, true);
      return this.#answer(query, question, answer);
    }
    this.#relay(query, name, response);
    // A response with our own address may be one that the resolver has got from us.
    const isExternal =
      hasRecords(response) && !addresses.some((ip) => response.includes(Buffer.from(ipToBytes(ip))));
    if (form === 'dotted' && (type === TYPE.a || type === TYPE.aaaa) && isExternal)
      this.#note('external', name);
  }

  async #passOn(query: Query, name: string | null): Promise<void> {
    const response = await this.#options.upstream.ask(query, query.payload, RELAY_MS);
    if (response !== null && response !== 'busy') this.#relay(query, name, response);
  }

  #relay(query: Query, name: string | null, response: Buffer): void {
    this.counters.passedOn += 1;
    this.#options.respond(query, response);
    if (name !== null && query.origin !== 'container') this.#note('passedOn', name);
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
