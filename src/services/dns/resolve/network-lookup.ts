/**
 * Resolves a name for a container across the networks that it is on; lookup.ts has the rules within one network. A
 * name on a named network stays there while its container is stopped, so the lookup never falls back to another
 * network. Pure.
 */
import { NETWORK_NAME } from '../../../runtime/names.ts';
import type { HostedContainer } from '../../catalog/catalog.ts';
import type { Client } from '../../catalog/local/local-container.ts';
import {
  DOMAIN_SUFFIX,
  isInDomain,
  nameAfterTasks,
  normaliseName,
  parseName,
  qualifiersOf,
  type Reading,
  splitName,
} from '../../catalog/name-grammar.ts';
import { type Directory, projectsIn } from './directory.ts';
import {
  type Meaning,
  orNull,
  resolveDotted,
  resolveInDomain,
  resolveShortOnShared,
  type Scope,
  UNLISTED_CONTAINER,
} from './lookup.ts';
import { leastRestricted } from './permitted.ts';
import { addressesOf, announcedProject, networkIdOf, type Target, tasksOf } from './target.ts';

/** What a short name means to one container. */
export function resolveShort(scope: Scope, client: Client, asked: string): Meaning {
  if (!client.getsShortNames) return null;
  const name = client.links.get(asked) ?? asked;
  const shared = resolveShortOnShared(
    { ...scope, directory: sharedPart(scope.directory, client) },
    client,
    name,
  );
  return choose(scope.directory, client, name, shared, (network) => network.holdersOf(name));
}

/** What a name means if any of several clients may have sent the query: the targets that are right for all of them. */
export function targetsCommonToAll([first = null, ...others]: readonly Meaning[]): Meaning {
  if (others.length === 0) return first;
  const isAmong = (meaning: Meaning, target: Target): boolean =>
    meaning?.some((other) => identityOf(other) === identityOf(target)) ?? false;
  return orNull(first?.filter((target) => others.every((meaning) => isAmong(meaning, target))) ?? []);
}

/** A value that identifies a target in every part of a directory. */
function identityOf(target: Target): object | string {
  if (target.kind === 'service') return target.service;
  return target.kind === 'host' ? target.host.nodeId : target.container;
}

/**
 * Resolves a short name for a program of the host. A container with `network_mode: host` looks like such a program,
 * so this returns null if the project of one of the `containers` has the name and the result has none of its targets.
 */
export function resolveShortForHost(scope: Scope, containers: readonly Client[], name: string): Meaning {
  const forHost = resolveShort(scope, UNLISTED_CONTAINER, name);
  const isRightFor = (client: Client): boolean =>
    client.project === null ||
    !scope.directory.shared.projectHas(client.project, name) ||
    Boolean(
      targetsCommonToAll([forHost, resolveShort(scope, { ...client, getsShortNames: true }, name)])?.length,
    );
  return containers.every(isRightFor) ? orNull(forHost ?? []) : null;
}

/** Resolves a name with a dot for one container. Never null in our domain, whose names are not forwarded upstream. */
export function resolveQualified(directory: Directory, client: Client, name: string): Meaning {
  const [label] = splitName(name);
  const inDomain = isInDomain(name);
  const named = inDomain ? networksMeant(directory, client.networks, name) : [];
  if (named.length > 0) return running(common(named.map((id) => directory.on(id).holdersOf(label))));
  const find = (network: Directory): readonly Target[] =>
    inDomain ? resolveInDomain(network, name, () => client.project) : (resolveDotted(network, name) ?? []);
  const meaning = choose(directory, client, label, orNull(find(sharedPart(directory, client))), find);
  return inDomain ? (meaning ?? []) : meaning;
}

/**
 * The client that represents a program of the host. If `name` is `NAME.NETWORK.tsflannel.internal` and NETWORK is
 * `accessible`, the client counts as attached to that network. For other names it is on no named network.
 */
export function hostClientFor(directory: Directory, accessible: readonly string[], name: string): Client {
  return { ...UNLISTED_CONTAINER, networks: networksMeant(directory, accessible, name) };
}

/** Whether a name in our domain has children that a container sees. NXDOMAIN would deny them too (RFC 8020). */
export function hasNamesBelow(directory: Directory, client: Client, name: string): boolean {
  const onNamed = client.networks.flatMap((id) => directory.on(id).hosts);
  const hosts = [...sharedPart(directory, client).hosts, ...onNamed.filter((host) => host.containers.length)];
  const networks = directory.networks.filter(({ id }) => client.networks.includes(id));
  const services = client.networks.flatMap((id) => directory.on(id).services);
  const projects = [
    ...hosts.flatMap(({ containers }) => projectsIn(containers)),
    ...services.flatMap(({ project }) => project ?? []),
  ];
  const parents = [
    ...hosts.flatMap(({ names }) => names),
    ...projects.flatMap((each) => [each, `${each}.project`]),
    ...networks.flatMap((each) => [each.name, `${each.name}.network`]),
  ];
  const asked = `.${name}`.slice(0, -DOMAIN_SUFFIX.length);
  return asked === '' || parents.some((parent) => `.${parent.toLowerCase()}`.endsWith(asked));
}

/** Whether a container can reach a target, and so may learn its name. */
export function isVisible(client: Client, target: Target): boolean {
  if (target.kind === 'host') return !client.isInternal;
  const network = networkIdOf(target);
  return network === undefined ? seesShared(client) : client.networks.includes(network);
}

/**
 * Whether a short name has running targets, but a container gets no address because several of its networks have the
 * name.
 */
export function isAmbiguous(scope: Scope, client: Client, name: string): boolean {
  const having = client.networks.map((id) => scope.directory.on(id).holdersOf(name));
  return (
    ownOrAll(client, having).length > 1 &&
    running(having.flat()).length > 0 &&
    resolveShort(scope, client, name)?.length === 0
  );
}

/** The targets, in all projects and on all networks, of a name of any form that a person has typed. */
export function targetsOfTypedName(directory: Directory, typed: string): readonly Target[] {
  const name = normaliseName(typed);
  const holders = holdersOfAnyForm(directory, name);
  const listed = nameAfterTasks(name);
  if (holders.length > 0 || listed === null) return holders;
  return holdersOfAnyForm(directory, listed).flatMap(tasksOf);
}

function holdersOfAnyForm(directory: Directory, lowerCase: string): readonly Target[] {
  const withAlias = parseName(lowerCase).flatMap((reading) => aliasHolders(directory, reading));
  if (withAlias.length > 0) return withAlias;
  const name = isInDomain(lowerCase) ? lowerCase : `${lowerCase}${DOMAIN_SUFFIX}`;
  const [label] = splitName(name);
  const ids = directory.networks.map(({ id }) => id);
  const named = networksMeant(directory, ids, name);
  const inNamed = running(named.flatMap((id) => directory.on(id).holdersOf(label)));
  if (inNamed.length > 0) return inNamed;
  // If the qualifier names no network, it may name a project, so look on every network.
  const others =
    named.length > 0 ? [] : ids.flatMap((id) => running(resolveInDomain(directory.on(id), name)));
  return [...resolveInDomain(directory.shared, name), ...others];
}

/** The containers that have one of Docker's own forms of name: ALIAS, ALIAS.NETWORK or NAME.tsflannel. */
function aliasHolders(directory: Directory, { name, scope, qualifier }: Reading): readonly Target[] {
  const isOnShared = scope === 'network' && qualifier === NETWORK_NAME;
  if (isOnShared) return directory.shared.containersNamed(name);
  const holders = name.includes('.') ? directory.containersNamed(name) : [];
  return holders.filter(
    (each) => scope === 'anywhere' || directory.networkOf(each)?.toLowerCase() === qualifier,
  );
}

/** Chooses between what a name means on the shared network and what `find` finds on each named network of a client. */
function choose(
  directory: Directory,
  client: Client,
  label: string,
  shared: Meaning,
  find: (network: Directory) => readonly Target[],
): Meaning {
  const found = ownOrAll(
    client,
    client.networks.map((id) => find(directory.on(id)).filter(({ kind }) => kind !== 'host')),
  );
  const { project } = client;
  const isOwnOnShared =
    shared !== null && project !== null && sharedPart(directory, client).projectHas(project, label);
  if (found.length === 0 || (isOwnOnShared && !found.some((targets) => hasOwn(client, targets))))
    return shared;
  const targets = running(common(found));
  if (found.length === 1) return targets;
  const elsewhere = running(found.slice(1).flat());
  return targets.map((target) => {
    const twins = elsewhere.filter((other) => isSame(target, other));
    return leastRestricted(directory, client, target, twins);
  });
}

/**
 * Keeps the targets of the networks on which the client's project has the name, or else those of all networks
 * that have it.
 */
function ownOrAll(client: Client, byNetwork: readonly (readonly Target[])[]): readonly (readonly Target[])[] {
  const own = byNetwork.filter((targets) => hasOwn(client, targets));
  return own.length > 0 ? own : byNetwork.filter((targets) => targets.length > 0);
}

function hasOwn({ project }: Client, targets: readonly Target[]): boolean {
  return project !== null && targets.some((target) => announcedProject(target) === project);
}

/**
 * The targets that have the name on every one of several networks, with their addresses on the first network.
 * Returning any other target would be a guess.
 */
function common([first = [], ...others]: readonly (readonly Target[])[]): readonly Target[] {
  return first.filter((target) =>
    others.every((targets) => running(targets).some((other) => isSame(target, other))),
  );
}

/** Whether targets on two networks are one container, or services with a common replica. */
function isSame(a: Target, b: Target): boolean {
  if (a.kind === 'service' && b.kind === 'service')
    return a.service.replicas.some((one) => b.service.replicas.some((other) => isSameContainer(one, other)));
  return a.kind === 'container' && b.kind === 'container' && isSameContainer(a, b);
}

function isSameContainer(a: HostedContainer, b: HostedContainer): boolean {
  return a.host.nodeId === b.host.nodeId && a.container.names[0] === b.container.names[0];
}

/**
 * The containers and services among these targets that have an address. Leaves out hosts, and the placeholders that
 * only keep a name reserved for a network.
 */
export function running(targets: readonly Target[]): readonly Target[] {
  return targets.filter((target) => target.kind !== 'host' && addressesOf(target).length > 0);
}

/** The networks among `ids` that a name in our domain refers to. A host of the same name takes precedence. */
function networksMeant(directory: Directory, ids: readonly string[], name: string): readonly string[] {
  if (ids.length === 0) return [];
  if (qualifiersOf(name, 'host').some((host) => directory.hostsNamed(host).length > 0)) return [];
  const meant = qualifiersOf(name, 'network');
  return directory.networks
    .filter((network) => ids.includes(network.id) && meant.includes(network.name.toLowerCase()))
    .map(({ id }) => id);
}

/** What a client sees beside its named networks: the shared network, only the hosts, or nothing. */
function sharedPart(directory: Directory, client: Client): Directory {
  if (seesShared(client)) return directory.shared;
  return client.isInternal ? directory.nothing : directory.onlyHosts;
}

/**
 * Whether a client sees the shared network. Containers outside all networks of the cluster see what the host
 * sees.
 */
function seesShared({ isOnNetwork, networks }: Client): boolean {
  return isOnNetwork || networks.length === 0;
}
