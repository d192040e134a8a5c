/** Responds to each query that the kernel hands over: with the cluster's addresses, or with what the resolver says. */

import { ExpiringMap } from '../../../lib/expiring-map.ts';
import { type Ip, ipToBytes } from '../../../lib/net/ip.ts';
import { type ContainerNetworks, mayPassOn, networkAt } from '../../announce/container-networks.ts';
import type { LocalContainer } from '../../announce/local-containers.ts';
import type { Query } from '../intercept/interceptor.ts';
import { type Attribution, type Sender, unlistedClient } from '../senders/attribution.ts';
import { neighbourAddresses } from '../senders/foreign-networks.ts';
import type { Upstream } from '../upstream/upstream.ts';
import type { Usage } from '../usage.ts';
import { agreedMeaning } from './agreed-meaning.ts';
import { addressesOf, fullName, type Target } from './directory.ts';
import {
  type Client,
  foreignProject,
  isInDomain,
  type Meaning,
  resolveDotted,
  type Scope,
  targetsToOffer,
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
import {
  isAmbiguous,
  isVisible,
  resolveQualified,
  resolveShort,
  resolveShortForAll,
  resolveShortForHost,
} from './network-lookup.ts';

export interface ResponderOptions {
  readonly scope: () => Scope;
  readonly containers: () => readonly LocalContainer[];
  readonly networks: () => ContainerNetworks;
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

/** A query with what is known of its sender. */
interface Request extends Query {
  readonly sender: Sender;
  /** False if the sender is isolated from the resolver that it has addressed. */
  readonly mayPassOn: boolean;
}

/** The cluster's response to a query that the resolver gets first. */
interface Alternative {
  readonly answer: Answer;
  readonly targets: readonly Target[];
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
    const { attribution, networks, isDockerStuck } = this.#options;
    let sender = attribution.senderOf(query);
    if (sender.kind === 'pending') {
      // Without named networks, only short names depend on the sender.
      const needsSender = networks().named.length > 0 || question?.name.includes('.') === false;
      if (needsSender && !isDockerStuck()) return false;
      if (query.origin === 'container' && networkAt(networks().named, query.from))
        sender = { kind: 'container', clients: [unlistedClient(networks().named, query.from)] };
    }
    const request = { ...query, sender, mayPassOn: this.#mayPassOn(query, sender) };
    if (question === null) void this.#passOn(request, null);
    else if (question.name.includes('.')) this.#qualifiedName(request, question);
    else this.#shortName(request, question);
    return true;
  }

  #mayPassOn({ origin, from, to }: Query, sender: Sender): boolean {
    if (sender.kind === 'container' && sender.clients.every(({ isInternal }) => isInternal)) return false;
    return origin !== 'container' || mayPassOn(this.#options.networks(), from, to);
  }

  #qualifiedName(request: Request, question: Question): void {
    const { name, type } = question;
    const { sender } = request;
    const { directory } = this.#options.scope();
    const ip = type === TYPE.ptr ? reverseAddress(name) : null;
    const owner = ip && directory.targetAt(ip);
    const meaningFor = (client: Client): Meaning => {
      if (!owner) return resolveQualified(directory, client, name);
      if (isVisible(client, owner)) return [owner];
      return client.networks.length > 0 ? [] : null;
    };
    const meaning = agreedMeaning(sender, () => this.#forwardedContainers(), meaningFor);
    if (meaning === 'retry') return;
    // If we responded, a resolver on this host would cache the response and serve it to containers of other networks.
    const isForwarded =
      sender.kind !== 'container' && !isInDomain(name) && this.#isForwarded(request, question);
    if (meaning === 'disputed' && isInDomain(name)) this.#answer(request, question, { kind: 'failure' });
    else if (meaning === 'disputed' || (isForwarded && directory.networks.length > 0))
      void this.#passOn(request, question);
    else if (isInDomain(name)) this.#answer(request, question, answerWith(meaning ?? []));
    else this.#dottedName(request, question, meaning, owner !== null);
  }

  /** A host's address and name belong to its LAN first, and `web.app` may be a public site. */
  #dottedName(request: Request, question: Question, meaning: Meaning, isReverse: boolean): void {
    const { name } = question;
    const targets = meaning ?? [];
    const [first] = targets;
    const answer: Answer = isReverse && first ? { kind: 'name', name: fullName(first) } : answerWith(targets);
    const isOfHost = targets.some(({ container }) => container === null);
    if (meaning === null) void this.#passOn(request, question);
    else if ((isReverse && !isOfHost) || this.#unknownToResolver.get(`${request.to} ${name}`))
      this.#answer(request, question, answer);
    else
      void this.#askResolverFirst(request, question, {
        answer,
        targets,
        otherwise: isOfHost ? 'fail' : 'answer',
      });
  }

  /** The running containers whose queries Docker may forward from the host. */
  #forwardedContainers(): readonly LocalContainer[] {
    return this.#options.containers().filter(({ isRunning, usesDockerDns }) => isRunning && usesDockerDns);
  }

  #shortName(query: Request, question: Question): void {
    const { sender } = query;
    const { name, type } = question;
    const [asker] = sender.kind === 'container' ? sender.clients : [];
    const addresses = asker !== undefined && 'id' in asker ? neighbourAddresses(asker, name) : [];
    if (addresses.length > 0) {
      this.#answer(query, question, { kind: 'addresses', addresses });
      return;
    }
    const scope = this.#options.scope();
    const containers = (): readonly LocalContainer[] =>
      this.#options.containers().filter(({ isRunning }) => isRunning);
    const isOursFor = (client: Client): boolean => {
      const targets = resolveShort(scope, client, name);
      return targets !== null && (targets.length > 0 || client.networks.length > 0);
    };
    let meaning: Meaning = null;
    if (sender.kind === 'container' || sender.kind === 'unknown')
      meaning = resolveShortForAll(scope, sender.clients, name);
    // A query of the host to another machine may come from a resolver, which would cache the response for its clients.
    else if (sender.kind === 'host' && query.origin === 'host-local' && !this.#isForwarded(query, question))
      meaning = resolveShortForHost(scope, containers(), name);

    if (sender.kind === 'host' && sender.isUnsure) {
      // A client retries a dropped query, and by then its sender is recorded.
      const misled = this.#forwardedContainers().filter(
        (each) => meaning === null || each.networks.length > 0,
      );
      if (misled.some(isOursFor)) return;
    }
    if (meaning === null || type === TYPE.ptr) {
      void this.#passOn(query, question);
    } else if (sender.kind === 'container') {
      this.#answer(query, question, answerWith(meaning));
      this.#noteUse(query, name, sender.clients[0], meaning);
    } else {
      const otherwise = sender.kind === 'host' ? 'fail on silence' : 'answer';
      void this.#askResolverFirst(query, question, {
        answer: answerWith(meaning),
        targets: meaning,
        otherwise,
      });
    }
  }

  /** Whether one resolver of this host may be forwarding to another a query that the agent has given it. */
  #isForwarded({ to }: Query, { name, type }: Question): boolean {
    return this.#underWay.get(`${name} ${type}`)?.some((resolver) => resolver !== to) ?? false;
  }

  #noteUse(
    query: Request,
    name: string,
    client: Client | LocalContainer | undefined,
    meaning: readonly Target[],
  ): void {
    const wasAnswered = meaning.length > 0;
    if (query.mayPassOn && meaning.some(({ container }) => container !== null))
      this.#options.onShortName(query, name);
    if (client === undefined || !('id' in client)) return;
    const scope = this.#options.scope();
    const { crossings, ambiguities } = this.#options.usage;
    const key = `${client.id} ${name}`;
    if (!wasAnswered && isAmbiguous(scope, client, name))
      ambiguities.set(key, { container: client.name, name });
    else ambiguities.delete(key);
    // Projects that share a named network are meant to use each other's owned names.
    const targets = wasAnswered ? meaning : scope.directory.shared.containersNamed(name);
    const project = foreignProject(
      client,
      targets.filter(({ container }) => client.isOnNetwork && container?.network === undefined),
    );
    if (project === null) crossings.delete(key);
    else crossings.set(key, { container: client.name, name, project, wasAnswered });
  }

  /** Sends the resolver's response if it knows the name, and otherwise the cluster's. */
  async #askResolverFirst(
    query: Request,
    question: Question,
    { answer, targets, otherwise }: Alternative,
  ): Promise<void> {
    const { name, type } = question;
    const isDotted = name.includes('.');
    if (!query.mayPassOn) return this.#answer(query, question, answer);
    const response = await this.#ask(query, question, otherwise === 'answer' ? PRIORITY_MS : RELAY_MS);
    if (response === 'busy') return; // a guess could be wrong, and the client retries
    if (response === null && otherwise !== 'answer')
      return this.#answer(query, question, { kind: 'failure' });
    if (response === null || (otherwise === 'fail' ? deniesName(response) : !saysNameExists(response))) {
      if (isDotted) this.#unknownToResolver.set(`${query.to} ${name}`, true);
      return this.#answer(query, question, answer);
    }
    if (this.#leadsElsewhere(query, question, response)) return this.#answer(query, question, answer);
    this.#relay(query, question, response);
    // A response with our own address may be one that the resolver has got from us.
    const isOurs = hasAddressOf(targets, response);
    if (isDotted && (type === TYPE.a || type === TYPE.aaaa) && hasRecords(response) && !isOurs)
      this.#note('external', name);
  }

  async #passOn(query: Request, question: Question | null): Promise<void> {
    const deny = (): void => void (question && this.#answer(query, question, { kind: 'no such name' }));
    if (!query.mayPassOn) return deny();
    const response = await this.#ask(query, question, RELAY_MS);
    if (response === null || response === 'busy') return;
    if (question !== null && this.#leadsElsewhere(query, question, response)) deny();
    else this.#relay(query, question, response);
  }

  /** Whether a resolver gives a container of a named network what it has cached for the shared network. */
  #leadsElsewhere({ sender }: Request, { name }: Question, response: Buffer): boolean {
    if (sender.kind !== 'container' || sender.clients.every(({ networks }) => networks.length === 0))
      return false;
    const shared = resolveDotted(this.#options.scope().directory.shared, name) ?? [];
    return hasAddressOf(
      shared.filter(({ container }) => container !== null),
      response,
    );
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

function hasAddressOf(targets: readonly Target[], response: Buffer): boolean {
  return targets.flatMap(addressesOf).some((ip) => response.includes(Buffer.from(ipToBytes(ip))));
}

function answerWith(targets: readonly Target[]): Answer {
  if (targets.length === 0) return { kind: 'no such name' };
  const addresses = targetsToOffer(targets, Math.random).flatMap(addressesOf);
  return addresses.length === 0 ? { kind: 'failure' } : { kind: 'addresses', addresses };
}
