/** The problems of DNS that `status` reports. Pure. */

import { problem } from '../../api/problems/catalogue.ts';
import type { SearchFault } from '../../api/problems/search-fault.ts';
import type { Problem } from '../../api/status.ts';
import { nameOfKey, projectOfKey } from '../../cluster/state/containers/names.ts';
import { CONTAINER_NAMES_MAX, NAMES_PER_CONTAINER_MAX } from '../../config/limits.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { errorFacts, shortList } from '../../lib/errors.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { findNdots, type ResolverSettings } from '../../runtime/containers/resolver-settings.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import type { Directory } from './resolve/directory.ts';
import type { Scope } from './resolve/lookup.ts';
import { isVisible, resolveShort } from './resolve/network-lookup.ts';
import { containerOf } from './resolve/target.ts';
import type { Shadow } from './upstream/lan-names.ts';
import type { Obstacle } from './upstream/upstream.ts';
import type { Usage } from './usage.ts';

/** How many projects are named for an ambiguous name. */
const SHOWN = 5;

/** The naming problems that follow from the existing containers alone, regardless of any queries. */
export function namingProblems(scope: Scope, containers: readonly LocalContainer[]): readonly Problem[] {
  const directory = scope.directory.shared;
  const holders = projectsByName(directory);
  return [
    ...dockerConflicts(holders, containers),
    ...networkConflicts(scope, containers),
    ...mergedNames(scope, containers),
    ...ambiguousNames(holders),
    ...hostLikeProjects(directory, holders),
    ...omittedNames(containers),
  ];
}

/** For each name in a directory, the projects of its holders; null stands for no project. */
type ProjectsByName = ReadonlyMap<string, ReadonlySet<string | null>>;

function projectsByName({ hosts }: Directory): ProjectsByName {
  const holders = new Map<string, Set<string | null>>();
  for (const container of hosts.flatMap((host) => host.containers)) {
    const { project } = container;
    if (project !== undefined)
      for (const name of container.names) holders.getOrInsert(name, new Set()).add(project);
  }
  return holders;
}

/**
 * Finds the names that Docker may resolve to another project's container. Docker resolves the names of this
 * host's containers before the agent sees a query, and knows no projects.
 */
function dockerConflicts(holders: ProjectsByName, containers: readonly LocalContainer[]): readonly Problem[] {
  const attached = containers.filter(({ isRunning, hasDockerNames }) => isRunning && hasDockerNames);
  const projects = new Set(attached.flatMap(({ project }) => project ?? []));
  const ownedNames = new Set(
    containers.flatMap(({ project, projectNames }) => projectNames.map((name) => `${name} ${project}`)),
  );
  const conflicts = attached.flatMap((holder) =>
    holder.names.flatMap((name) =>
      [...projects]
        .filter((project) => project !== holder.project)
        .filter((project) => ownedNames.has(`${name} ${project}`) || holders.get(name)?.has(project))
        .map((project) => `"${name}" may resolve to ${holder.name} for project ${project}`),
    ),
  );
  return problemIf(conflicts, (conflicts) => problem('names-conflict', { conflicts }));
}

/**
 * Finds the names that Docker may resolve on the wrong network. For a client on several networks, Docker responds with
 * a local container from any of those networks.
 */
function networkConflicts(scope: Scope, containers: readonly LocalContainer[]): readonly Problem[] {
  const { directory } = scope;
  const clients = containers.filter(
    (each) => each.isRunning && each.networks.length + Number(each.hasDockerNames) > 1,
  );
  if (clients.length === 0) return [];
  const ownedNames = groupBy(new Set(directory.hosts.flatMap((host) => host.ownedNames)), projectOfKey);
  const ownHost = directory.hosts.filter(({ isOwn }) => isOwn);
  const conflicts = clients.flatMap((client) =>
    (ownedNames.get(client.project ?? '.') ?? []).map(nameOfKey).flatMap((name) => {
      const meant = resolveShort(scope, client, name)?.map((target) => containerOf(target)?.names[0]);
      return directory
        .containersNamed(name, ownHost)
        .filter((holder) => isVisible(client, holder) && meant?.includes(holder.container.names[0]) === false)
        .map(({ container }) => `"${name}" may resolve to ${container.names[0]} for ${client.name}`);
    }),
  );
  return problemIf(conflicts, (conflicts) => problem('names-network-conflict', { conflicts }));
}

/**
 * Finds the names that several projects use on one named network, where all projects share one namespace. Skips a
 * network with an enforced policy, on which no connection goes astray.
 */
function mergedNames(scope: Scope, containers: readonly LocalContainer[]): readonly Problem[] {
  const running = containers.filter(({ isRunning }) => isRunning);
  return scope.directory.networks.flatMap(({ id, name: network, policy }) => {
    const clients = running.filter(({ networks }) => networks.includes(id));
    if (policy === 'enforce' || clients.length === 0) return [];
    const contested = [...projectsByName(scope.directory.on(id))].filter(([, projects]) => projects.size > 1);
    const conflicts = contested.flatMap(([name, projects]) => {
      for (const client of clients.filter(({ project }) => project !== null && projects.has(project))) {
        const holder = holderInOtherProject(scope, client, name, id);
        if (holder !== undefined) return `"${name}" may resolve to ${holder} for ${client.name}`;
      }
      return [];
    });
    return problemIf(conflicts, (conflicts) => problem('names-projects-merged', { network, conflicts }));
  });
}

/** A container of another Compose project that a client gets for a short name, on the network with this id. */
function holderInOtherProject(
  scope: Scope,
  client: LocalContainer,
  name: string,
  network: string,
): string | undefined {
  // A container has no reason to look up its own name.
  if (client.attachments.some(({ names }) => names.includes(name))) return undefined;
  const holders = resolveShort(scope, client, name)?.flatMap((target) => containerOf(target) ?? []) ?? [];
  const others = holders.filter(({ project }) => project && project !== client.project);
  return others.find((holder) => holder.network === network)?.names[0];
}

function ambiguousNames(holders: ProjectsByName): readonly Problem[] {
  const names = [...holders]
    .filter(([, projects]) => projects.size > 1)
    .map(
      ([name, projects]) =>
        `${name} (${shortList([...projects].map((each) => each ?? 'no project').sort(), SHOWN)})`,
    );
  return problemIf(names, (names) => problem('names-ambiguous', { names, isHostName: false }));
}

function hostLikeProjects(directory: Directory, holders: ProjectsByName): readonly Problem[] {
  const projects = new Set([...holders.values()].flatMap((each) => [...each]));
  const names = directory.hosts.flatMap((host) => host.names).filter((name) => projects.has(name));
  return problemIf(names, (names) => problem('names-ambiguous', { names, isHostName: true }));
}

function omittedNames(containers: readonly LocalContainer[]): readonly Problem[] {
  const named = containers.filter((each) => each.isRunning && each.isPublished && each.addresses.length > 0);
  const attachments = named.flatMap(({ name, attachments }) =>
    attachments.map(({ names, aliases }) => ({ name, lists: [names, aliases] })),
  );
  const crowded = attachments
    .flatMap(({ name, lists }) => lists.map((list) => ({ name, first: list[NAMES_PER_CONTAINER_MAX] })))
    .flatMap(({ name, first }) => (first === undefined ? [] : `${name} (from "${first}" on)`));
  const tooMany = problem('names-not-shared', { cause: 'too-many-containers' });
  return [
    ...problemIf(crowded, (crowded) =>
      problem('names-not-shared', { cause: 'too-many-names', containers: crowded }),
    ),
    ...(attachments.length > CONTAINER_NAMES_MAX ? [tooMany] : []),
  ];
}

/** The problems that recent queries of running containers have shown. */
export function usageProblems(
  { crossings, ambiguities }: Usage,
  containers: readonly LocalContainer[],
): readonly Problem[] {
  const running = new Set(containers.filter(({ isRunning }) => isRunning).map(({ name }) => name));
  const describe = (wasAnswered: boolean, verb: string): readonly string[] =>
    crossings
      .values()
      .filter((each) => running.has(each.container) && each.wasAnswered === wasAnswered)
      .map(({ container, name, project }) => `${container} ${verb} "${name}" of project ${project}`);
  const ambiguous = ambiguities
    .values()
    .flatMap(({ container, name }) => (running.has(container) ? `"${name}" for ${container}` : []));
  return [
    ...problemIf(describe(true, 'uses'), (uses) => problem('names-cross-project', { uses })),
    ...problemIf(describe(false, 'was not given'), (uses) => problem('names-withheld', { uses })),
    ...problemIf(ambiguous, (uses) => problem('names-network-ambiguous', { uses })),
  ];
}

export function resolverProblems(
  containers: readonly LocalContainer[],
  settings: ResolverSettings,
  lan: { readonly wildcards: readonly string[]; readonly shadows: readonly Shadow[] },
): readonly Problem[] {
  const shadows = lan.shadows.map(({ name, lanName }) => (name === lanName ? name : `${name} (${lanName})`));
  return [
    ...ndotsProblems(containers, settings),
    ...problemIf(lan.wildcards, (searchDomains) => problem('names-wildcard-search', { searchDomains })),
    ...problemIf(shadows, (names) => problem('names-shadow-lan', { names })),
  ];
}

/**
 * One problem for each failing search domain and cause. Containers with different resolvers may meet the same
 * fault.
 */
export function searchProblems(faults: readonly SearchFault[]): readonly Problem[] {
  const distinct = groupBy(faults, ({ domain, cause }) => `${domain} ${cause}`);
  return [...distinct.values()].map(([fault]) => problem('names-search-fails', fault));
}

export function ndotsProblems(
  containers: readonly LocalContainer[],
  { ndots }: ResolverSettings,
): readonly Problem[] {
  const withNdots = containers
    .filter(({ isRunning, hasDockerNames, networks }) => isRunning && (hasDockerNames || networks.length > 0))
    .flatMap(({ name, dnsOptions }) => {
      if (dnsOptions.length === 0) return ndots === null ? [] : `${ndots.option} in ${ndots.file}`;
      const option = findNdots(dnsOptions);
      return option === undefined ? [] : `${option} of container ${name}`;
    });
  return problemIf(withNdots, (places) => problem('names-ndots', { places }));
}

/** Reports a container that gets no address for a short name only because it is a DNS server itself. */
export function dnsServerProblems(scope: Scope, client: LocalContainer, name: string): readonly Problem[] {
  const isMember = client.isOnNetwork || client.networks.length > 0;
  if (client.getsShortNames || !isMember) return [];
  const targets = resolveShort(scope, { ...client, getsShortNames: true }, name);
  return targets?.length ? [problem('names-dns-server', { container: client.name, name })] : [];
}

export function unavailable(error: unknown): Problem {
  return problem('names-unavailable', errorFacts(error));
}

export function sendersUnknown(error: unknown): Problem {
  return problem('names-senders-unknown', errorFacts(error));
}

export function resolverUnreached([resolver, obstacle]: readonly [Ip, Obstacle]): Problem {
  return problem(obstacle === 'dropped' ? 'names-resolver-closed' : 'names-resolver-unreachable', {
    resolver,
  });
}

function problemIf(
  cases: readonly string[],
  create: (cases: readonly string[]) => Problem,
): readonly Problem[] {
  return cases.length === 0 ? [] : [create(cases)];
}
