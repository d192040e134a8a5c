/** Carries out what decide.ts and outcome.ts choose for each query that the kernel hands over. */
import { deadline, untilAborted } from '../../../lib/async/deadline.ts';
import { createGuard } from '../../../lib/async/supervisor.ts';
import { ExpiringMap } from '../../../lib/collections/expiring-map.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import { isInDomain } from '../../catalog/name-grammar.ts';
import type { Query } from '../intercept/interceptor.ts';
import type { Attribution } from '../senders/attribution.ts';
import type { Upstream } from '../upstream/upstream.ts';
import type { Usage } from '../usage.ts';
import { bestKnownSender, decide, type Facts } from './decide.ts';
import { type Answer, type Question, readQuestion, TYPE, writeAnswer } from './message.ts';
import { isFailure, NXDOMAIN, type Outcome, outcomeAfterUpstream } from './outcome.ts';

export interface ResponderOptions {
  readonly scope: () => Facts['scope'];
  readonly containers: () => Facts['containers'];
  readonly networks: () => Facts['networks'];
  readonly isDockerStuck: () => boolean;
  readonly awaitsAddress: Facts['awaitsAddress'];
  readonly attribution: Pick<Attribution, 'senderOf'>;
  readonly upstream: Pick<Upstream, 'ask'>;
  /** Whether the query's resolver finds `name` in one of the search `domains`, or of the host's if none is given. */
  readonly isInSearchDomain: (query: Query, name: string, domains: readonly string[]) => Promise<boolean>;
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
/** The upstream resolver's timeout, and the shorter one if the cluster has a response to fall back on. */
const RELAY_MS = 5_000;
const PRIORITY_MS = 1_000;
/** How long to cache the fact that an upstream resolver does not know a dotted name. */
const UNKNOWN_MS = 60_000;
const UNKNOWN_MAX = 4_096;

interface Request extends Pick<Facts, 'sender'> {
  readonly query: Query;
  readonly question: Question | null;
}

export class Responder {
  /** The numbers of queries since the start. */
  readonly counters: { answered: number; passedOn: number } = { answered: 0, passedOn: 0 };
  readonly #options: ResponderOptions;
  readonly #guard = createGuard();
  readonly #held = new ExpiringMap<Query, Query>(HOLD_MS, HELD_MAX);
  /** The queries that a resolver is working on, by name and type, with the addresses of these resolvers. */
  readonly #underWay = new Map<string, Ip[]>();
  /** The names that a resolver was recently found to lack, by `unknownKeyOf`. */
  readonly #unknownUpstream = new ExpiringMap<string, true>(UNKNOWN_MS, UNKNOWN_MAX);

  constructor(options: ResponderOptions) {
    this.#options = options;
  }

  handle(query: Query): void {
    const { scope, containers, networks, attribution, isDockerStuck } = this.#options;
    const question = readQuestion(query.payload);
    const sender = attribution.senderOf(query);
    const facts: Facts = {
      scope: scope(),
      containers: containers(),
      networks: networks(),
      sender,
      isDockerStuck: isDockerStuck(),
      isForwarded: this.#isForwarded(query, question),
      isUnknownUpstream: this.#unknownUpstream.get(unknownKeyOf({ query, question, sender })) ?? false,
      awaitsAddress: this.#options.awaitsAddress,
      random: Math.random,
    };
    const outcome = decide(query, question, facts);
    if (outcome.kind !== 'wait') this.#held.delete(query);
    this.#carryOut(outcome, { query, question, sender: bestKnownSender(query, facts) });
  }

  /** Handles the held queries again. Call it when Docker has been read, or the cluster's containers have changed. */
  retry(): void {
    for (const query of this.#held.values()) this.handle(query);
  }

  #isForwarded(query: Query, question: Question | null): boolean {
    if (this.#underWay.size === 0) return false;
    return this.#underWay.get(keyOf(question))?.some((resolver) => resolver !== query.to) ?? false;
  }

  #carryOut(outcome: Outcome, request: Request): void {
    const { query, question } = request;
    const name = question?.name ?? '';
    const [client] = request.sender.kind === 'container' ? request.sender.clients : [];
    if (client && 'id' in client && question?.type === TYPE.a && isFailure(outcome))
      this.#options.usage.noteFailure(this.#options.scope().directory, client, name);
    switch (outcome.kind) {
      case 'wait':
        if (!this.#held.get(query)) this.#held.set(query, query);
        break;
      case 'drop':
        break;
      case 'respond':
        if (outcome.isUnknownUpstream) this.#unknownUpstream.set(unknownKeyOf(request), true);
        this.#answer(request, outcome.answer);
        break;
      case 'respond to short name':
        this.#answer(request, outcome.answer);
        if (outcome.checksLan) this.#options.onShortName(query, name);
        this.#options.usage.noteShortName(this.#options.scope(), name, outcome);
        break;
      case 'pass on':
      case 'upstream first':
        this.#guard(() => this.#askUpstream(request, outcome));
        break;
      case 'relay':
        this.counters.passedOn += 1;
        this.#options.respond(query, outcome.response);
        if (question !== null && query.origin !== 'container') this.#note('passedOn', name);
        if (question !== null && !name.includes('.')) this.#note('askedUpstream', name);
        if (outcome.isExternal) this.#note('external', name);
    }
  }

  async #askUpstream(request: Request, asked: Outcome): Promise<void> {
    const { query, question, sender } = request;
    const resolvers = this.#underWay.getOrInsert(keyOf(question), []);
    resolvers.push(query.to);
    const timeoutMs = 'fallBackOn' in asked && asked.fallBackOn === 'silence' ? PRIORITY_MS : RELAY_MS;
    const response = await this.#options.upstream.ask(query, query.payload, timeoutMs);
    resolvers.splice(resolvers.indexOf(query.to), 1);
    if (resolvers.length === 0) this.#underWay.delete(keyOf(question));
    if (response === 'busy') return; // the query was not sent, and the client retries
    const { directory } = this.#options.scope();
    const outcome = outcomeAfterUpstream(asked, question, response, { sender, directory });
    const mayYield = asked.kind === 'upstream first' && asked.yieldsToSearch && outcome.kind === 'respond';
    if (mayYield && question !== null && response !== null) {
      const search = this.#options.isInSearchDomain(query, question.name, searchDomainsOf(sender));
      const isOnLan = await untilAborted(search, deadline(PRIORITY_MS));
      // The name exists in a search domain, so send NXDOMAIN: the client then tries its search domains and finds it.
      if (isOnLan) return this.#carryOut(NXDOMAIN, request);
    }
    this.#carryOut(outcome, request);
  }

  #answer({ query, question }: Request, answer: Answer): void {
    if (question === null) return;
    this.counters.answered += 1;
    this.#options.respond(query, writeAnswer(query.payload, question, answer));
    if (answer.kind === 'addresses' && !isInDomain(question.name)) this.#note('answered', question.name);
  }

  #note(kind: 'answered' | 'passedOn' | 'askedUpstream' | 'external', name: string): void {
    if (this.#options.usage[kind].set(name, true)) this.#options.onUsage();
  }
}

function keyOf(question: Question | null): string {
  return `${question?.name} ${question?.type}`;
}

function unknownKeyOf({ query, question, sender }: Request): string {
  return `${query.to} ${question?.name} ${searchDomainsOf(sender)}`;
}

/** The search domains in the sending container's `dns_search`; none for other senders. */
function searchDomainsOf(sender: Facts['sender']): readonly string[] {
  const [client] = sender.kind === 'container' ? sender.clients : [];
  return client !== undefined && 'id' in client ? client.dnsSearch : [];
}
