/**
 * Decides what to do with a DNS query. There is one function for each kind of name, and its cases follow the tables of
 * docs/guides/dns.md. What a name means to one container is in network-lookup.ts. Pure.
 */
import type { Ip } from '../../../lib/net/ip.ts';
import { type ContainerNetworks, mayPassOn, networkAt } from '../../catalog/container-networks.ts';
import { neighbourAddresses } from '../../catalog/local/foreign-networks.ts';
import type { Client, LocalContainer } from '../../catalog/local/local-container.ts';
import { isInDomain, nameAfterTasks, splitName } from '../../catalog/name-grammar.ts';
import { isDenied } from '../../catalog/permissions.ts';
import type { Query } from '../intercept/interceptor.ts';
import { type Sender, unlistedClient } from '../senders/attribution.ts';
import { isDockerName, namesAtNetworks, resolveDockerName } from './docker-names.ts';
import { type Meaning, orNull, type Scope, targetsToOffer, UNLISTED_CONTAINER } from './lookup.ts';
import { type Answer, DNS_PORT, type Question, reverseAddress, TYPE } from './message.ts';
import {
  hasNamesBelow,
  hostClientFor,
  isVisible,
  resolveQualified,
  resolveShort,
  resolveShortForHost,
  targetsCommonToAll,
} from './network-lookup.ts';
import {
  DROP,
  type Miss,
  NXDOMAIN,
  type Outcome,
  PASS_ON,
  SERVFAIL,
  type UpstreamFirst,
  WAIT,
} from './outcome.ts';
import { preferPermitted } from './permitted.ts';
import { withStableAddress } from './stable-address.ts';
import { addressesOf, fullName, type Target } from './target.ts';
import { resolveTasks } from './tasks.ts';

export interface Facts {
  readonly scope: Scope;
  readonly containers: readonly LocalContainer[];
  readonly networks: ContainerNetworks;
  readonly sender: Sender;
  /** Whether Docker has stopped responding, so that waiting for it is of no use. */
  readonly isDockerStuck: boolean;
  /** Whether this may be a query that the agent has passed to a local resolver, which is now forwarding it to another. */
  readonly isForwarded: boolean;
  /** Whether the upstream resolver was recently found to lack the name. */
  readonly isUnknownUpstream: boolean;
  /** Whether this host has a service of this name whose address is about to be assigned. */
  readonly awaitsAddress: (name: string) => boolean;
  /** Shuffles replicas, like `Math.random`. */
  readonly random: () => number;
}

export type Route = Pick<Query, 'origin' | 'from' | 'to'>;

/** What to do with a query. `question` is null for a query that the agent cannot read. */
export function decide(route: Route, question: Question | null, facts: Facts): Outcome {
  // Without named networks, only short names and Docker's names depend on the sender.
  const dependsOnSender = ({ name }: Question): boolean =>
    !name.includes('.') || isDockerName(facts.scope.directory, name);
  const needsSender = facts.networks.named.length > 0 || (question !== null && dependsOnSender(question));
  if (facts.sender.kind === 'pending' && needsSender && !facts.isDockerStuck) return WAIT;
  const sender = bestKnownSender(route, facts);
  const known = sender === facts.sender ? facts : { ...facts, sender };
  const outcome = question === null ? PASS_ON : byKindOfName(route, question, known);
  // Wait instead of sending NXDOMAIN for a service whose address is being assigned: nginx exits on an unknown name at
  // its start.
  if (question && isDenial(outcome) && facts.awaitsAddress(splitName(question.name)[0])) return WAIT;
  if (question && deniesPossibleSender(route, question, known, outcome)) return DROP;
  return mayReachUpstream(route, known) ? outcome : withoutUpstream(outcome, route, known);
}

function isDenial(outcome: Outcome): boolean {
  return 'answer' in outcome && outcome.answer.kind === 'no such name';
}

/**
 * Whether the outcome gives no address although one of several possible senders would get one if it were
 * alone. That happens when several containers have sent a query with the same id.
 */
function deniesPossibleSender(route: Route, question: Question, facts: Facts, outcome: Outcome): boolean {
  const { sender } = facts;
  if (sender.kind !== 'container' || sender.clients.length < 2 || hasAddresses(outcome)) return false;
  return sender.clients.some((client) =>
    hasAddresses(byKindOfName(route, question, { ...facts, sender: { ...sender, clients: [client] } })),
  );
}

function hasAddresses(outcome: Outcome): boolean {
  return 'answer' in outcome && outcome.answer.kind === 'addresses';
}

function byKindOfName(route: Route, question: Question, facts: Facts): Outcome {
  const { name, type } = question;
  if (!name.includes('.')) return shortName(route, question, facts);
  if (isInDomain(name)) return nameInDomain(name, facts);
  const address = type === TYPE.ptr ? reverseAddress(name) : null;
  const owner = address && facts.scope.directory.targetAt(address);
  return owner ? reverseName(owner, facts) : (dockerName(question, facts) ?? dottedName(name, facts));
}

/** Decides for a name without a dot: `db` and `HOST`. */
function shortName({ origin }: Route, { name, type }: Question, facts: Facts): Outcome {
  const { scope, sender } = facts;
  if (sender.kind === 'pending') return PASS_ON;
  if (sender.kind === 'host') {
    // Resolve the name only if the query is addressed to a resolver on this host. A query to another machine may come
    // from a local resolver, which would cache our response.
    const usesLocalResolver = origin === 'host-local' && !facts.isForwarded;
    const running = facts.containers.filter(({ isRunning }) => isRunning);
    const targets = usesLocalResolver ? resolveShortForHost(scope, running, name) : null;
    const wouldBeMisled = (client: Client): boolean => {
      const own = resolveShort(scope, client, name);
      return own !== null && (client.networks.length > 0 || (own.length > 0 && targets === null));
    };
    if (sender.isUnsure && forwardedByDocker(facts).some(wouldBeMisled)) return DROP;
    // Fall back on any upstream error, not only NXDOMAIN, because systemd-resolved rejects a short name with an error.
    return targets === null || type === TYPE.ptr ? PASS_ON : upstreamFirst(targets, facts, 'error');
  }
  const [client] = sender.kind === 'container' ? sender.clients : [];
  const addresses = client !== undefined && 'id' in client ? neighbourAddresses(client, name) : [];
  if (addresses.length > 0) return { kind: 'respond', answer: { kind: 'addresses', addresses } };
  const meant = targetsCommonToAll(sender.clients.map((each) => resolveShort(scope, each, name)));
  if (meant === null || type === TYPE.ptr) return PASS_ON;
  const targets = withStableAddress(scope.directory, name, meant);
  if (sender.kind === 'unknown') return upstreamFirst(targets, facts, 'silence');
  const checksLan = targets.some(({ kind }) => kind !== 'host');
  return { kind: 'respond to short name', answer: answerWith(targets, facts), targets, client, checksLan };
}

/**
 * Decides for `db.PROJECT.tsflannel.internal` and all other names in that domain, which no upstream resolver
 * is asked about.
 */
function nameInDomain(name: string, facts: Facts): Outcome {
  const { directory } = facts.scope;
  const accessible = facts.networks.named.flatMap(({ id, hasHostAccess }) => (hasHostAccess ? id : []));
  const withHostAccess = (client: Client, asked: string): Client =>
    facts.sender.kind === 'host' && client === UNLISTED_CONTAINER
      ? hostClientFor(directory, accessible, asked)
      : client;
  const meaningFor = (client: Client): Meaning =>
    orNull(resolveQualified(directory, withHostAccess(client, name), name) ?? []) ??
    resolveTasks(facts.scope, withHostAccess(client, nameAfterTasks(name) ?? name), name);
  const clients =
    'clients' in facts.sender ? facts.sender.clients : [{ ...UNLISTED_CONTAINER, networks: accessible }];
  const respond = (targets: Meaning): Outcome =>
    !targets?.length && clients.some((client) => hasNamesBelow(directory, client, name))
      ? { kind: 'respond', answer: { kind: 'addresses', addresses: [] } }
      : { kind: 'respond', answer: answerWith(targets ?? [], facts) };
  return forAnySender(facts, meaningFor, respond, SERVFAIL);
}

/** Decides for a reverse lookup such as `2.1.5.10.in-addr.arpa`, where `owner` has that address. */
function reverseName(owner: Target, facts: Facts): Outcome {
  const hidden = ({ networks }: Client): Meaning => (networks.length > 0 ? [] : null);
  const meaningFor = (client: Client): Meaning => (isVisible(client, owner) ? [owner] : hidden(client));
  return forAnySender(facts, meaningFor, (targets) => {
    if (targets === null || wouldBeCached(facts)) return PASS_ON;
    if (targets.length === 0) return NXDOMAIN;
    const answer: Answer = { kind: 'name', name: fullName(owner) };
    if (owner.kind !== 'host' || facts.isUnknownUpstream) return { kind: 'respond', answer };
    return { ...upstreamFirst(targets, facts, 'denial'), answer };
  });
}

/**
 * Decides for `db.NETWORK`, and an alias such as `auth.example.org`; null unless the sender is on that
 * network.
 */
function dockerName({ name, type }: Question, facts: Facts): Outcome | null {
  const { scope, sender } = facts;
  if (!('clients' in sender) || (type !== TYPE.a && type !== TYPE.aaaa)) return null;
  const targets = targetsCommonToAll(sender.clients.map((each) => resolveDockerName(scope, each, name)));
  const [label] = splitName(name);
  const isAtNetwork =
    targets === null && namesAtNetworks(scope.directory, sender.clients, label).includes(name);
  if (isAtNetwork && facts.awaitsAddress(label)) return WAIT;
  if (targets === null || wouldBeCached(facts)) return null;
  if (sender.kind === 'unknown') return upstreamFirst(targets, facts, 'denial');
  return { kind: 'respond', answer: answerWith(targets, facts) };
}

/**
 * Decides for `db.HOST`, `tasks.db`, and a host's name with a domain. The upstream resolver comes first:
 * `web.app` may be a public site, and a host's name belongs to its LAN first.
 */
function dottedName(name: string, facts: Facts): Outcome {
  const qualifiedFor = (client: Client): Meaning => resolveQualified(facts.scope.directory, client, name);
  const meaningFor = (client: Client): Meaning =>
    qualifiedFor(client) ?? resolveTasks(facts.scope, client, name);
  return forAnySender(facts, meaningFor, (targets) => {
    if (targets === null || wouldBeCached(facts)) return PASS_ON;
    if (facts.isUnknownUpstream) return { kind: 'respond', answer: answerWith(targets, facts) };
    const isHost = targets.some(({ kind }) => kind === 'host');
    const outcome = upstreamFirst(targets, facts, isHost ? 'denial' : 'silence');
    const clients = 'clients' in facts.sender ? facts.sender.clients : [UNLISTED_CONTAINER];
    const meansTasks =
      nameAfterTasks(name) !== null && clients.every((client) => qualifiedFor(client) === null);
    return meansTasks ? { ...outcome, yieldsToSearch: true } : outcome;
  });
}

function upstreamFirst(targets: readonly Target[], facts: Facts, fallBackOn: Miss): UpstreamFirst {
  return { kind: 'upstream first', answer: answerWith(targets, facts), targets, fallBackOn };
}

function answerWith(targets: readonly Target[], { random, sender, scope, networks }: Facts): Answer {
  if (targets.length === 0) return { kind: 'no such name' };
  const [client] = sender.kind === 'container' ? sender.clients : [];
  const own = client !== undefined && 'id' in client ? [...client.listing.addresses.values()] : [];
  const permitted = preferPermitted(targets, own, scope.directory.hosts, networks.named);
  const addresses: Ip[] = [];
  for (const target of targetsToOffer(permitted, random)) addresses.push(...addressesOf(target));
  if (addresses.length === 0) return { kind: 'failure' };
  const isStable = targets.every(({ kind }) => kind === 'service');
  return isStable ? { kind: 'addresses', addresses, isStable } : { kind: 'addresses', addresses };
}

/** Whether a resolver on this host would cache the cluster's response and serve it to containers of other networks. */
function wouldBeCached({ sender, isForwarded, scope }: Facts): boolean {
  return sender.kind !== 'container' && isForwarded && scope.directory.networks.length > 0;
}

/**
 * Returns the outcome of `agreed` if a name with a dot resolves the same for every possible sender of the query, and
 * otherwise `disputed`.
 */
function forAnySender(
  facts: Facts,
  meaningFor: (client: Client) => Meaning,
  agreed: (meaning: Meaning) => Outcome,
  disputed: Outcome = PASS_ON,
): Outcome {
  const { sender } = facts;
  const keyOf = (meaning: Meaning): string => (meaning ?? []).flatMap(addressesOf).join();
  const isOnNamed = ({ networks }: Client): boolean => networks.length > 0;
  const ifSame = (meanings: readonly Meaning[]): Outcome =>
    new Set(meanings.map(keyOf)).size > 1 ? disputed : agreed(meanings[0] ?? null);
  if (sender.kind === 'container') return ifSame(sender.clients.map(meaningFor));
  const forHost = meaningFor(UNLISTED_CONTAINER);
  if (sender.kind === 'host') {
    const wouldBeMisled = (client: Client): boolean =>
      isOnNamed(client) && !['', keyOf(forHost)].includes(keyOf(meaningFor(client)));
    return sender.isUnsure && forwardedByDocker(facts).some(wouldBeMisled) ? DROP : agreed(forHost);
  }
  const clients = sender.kind === 'pending' ? forwardedByDocker(facts) : sender.clients;
  // The shared network's names with a dot are the same for all that see them.
  if (!clients.some(isOnNamed)) return agreed(forHost);
  return ifSame([...clients.map(meaningFor), ...(keyOf(forHost) === '' ? [] : [forHost])]);
}

/** The running containers whose queries Docker may forward from the host. */
function forwardedByDocker({ containers }: Facts): readonly LocalContainer[] {
  return containers.filter(({ isRunning, usesDockerDns }) => isRunning && usesDockerDns);
}

/**
 * The sender of a query, as far as it is known. A container that Docker has not reported yet is identified only by the
 * named network that contains its address.
 */
export function bestKnownSender({ origin, from }: Route, { sender, networks }: Facts): Sender {
  if (sender.kind !== 'pending' || origin !== 'container' || !networkAt(networks.named, from)) return sender;
  return { kind: 'container', clients: [unlistedClient(networks.named, from)] };
}

export function mayReachUpstream(
  { origin, from, to }: Route,
  { sender, networks, scope }: Pick<Facts, 'sender' | 'networks' | 'scope'>,
): boolean {
  if (sender.kind === 'container' && sender.clients.every(({ isInternal }) => isInternal)) return false;
  if (origin !== 'container') return true;
  const query = { from, to, protocol: 'udp', port: DNS_PORT } as const;
  return mayPassOn(networks, from, to) && !isDenied(scope.directory.hosts, networks.named, query);
}

/**
 * The outcome for a sender that must not reach the resolver which it has addressed: only the cluster's names exist for
 * it.
 */
function withoutUpstream(outcome: Outcome, { from }: Route, { sender, networks }: Facts): Outcome {
  // Send SERVFAIL if the container is also on a network that is not internal: it may have a second resolver, which it
  // tries after a failure.
  const hasWayOut = 'clients' in sender && sender.clients.some(({ isInternal }) => !isInternal);
  if (outcome.kind === 'pass on')
    return hasWayOut && networkAt(networks.named, from)?.internal ? SERVFAIL : NXDOMAIN;
  if (outcome.kind === 'upstream first') return { kind: 'respond', answer: outcome.answer };
  return outcome.kind === 'respond to short name' ? { ...outcome, checksLan: false } : outcome;
}
