/**
 * What a name means within one network; docs/guides/dns.md has the rules as a table. On the shared network a short name
 * depends on who sent the query, so that it stays within the sender's Compose project. Pure.
 */

import { type OwnedNameKey, ownedNameKey } from '../../../cluster/state/containers/names.ts';
import { isSubstitute } from '../../catalog/draining.ts';
import { hasAgent } from '../../catalog/liveness/liveness.ts';
import type { Client } from '../../catalog/local/local-container.ts';
import { DOMAIN_SUFFIX, qualifiersOf, splitName } from '../../catalog/name-grammar.ts';
import type { Directory } from './directory.ts';
import { announcedProject, containerOf, hostOf, isReachable, projectOf, type Target } from './target.ts';

/** A container in this host's subnet that the runtime does not know, such as one of a CNI plugin. */
export const UNLISTED_CONTAINER: Client = {
  project: null,
  isOnNetwork: true,
  networks: [],
  isInternal: false,
  getsShortNames: true,
  hasDockerNames: false,
  links: new Map(),
};

export interface Scope {
  readonly directory: Directory;
  /** Whether a project has a container of this name on this host, running or stopped, or had one in the last ten seconds. */
  readonly isLocal: (key: OwnedNameKey) => boolean;
  /** Whether a container may use a short name that only another project has. */
  readonly allowsCrossProject: boolean;
}

/**
 * The targets of a name. An empty list means that the name is the cluster's, and must be denied. Null means
 * that it is not the cluster's, and the upstream resolver has to respond.
 */
export type Meaning = readonly Target[] | null;

/** What a short name means to one container on the shared network, whose names `scope` holds. */
export function resolveShortOnShared(scope: Scope, client: Client, name: string): Meaning {
  const { directory } = scope;
  const { project } = client;
  const targets = directory.containersNamed(name);
  if (project !== null && directory.projectHas(project, name)) {
    const own = inProject(targets, project);
    const local = own.filter((target) => hostOf(target)?.isOwn);
    // A service that has stopped here does not fail over to other hosts, whose projects may have the same name by
    // accident. With `hasDockerNames`, Docker itself resolves running local containers, so a query that it forwards
    // shows that the container has stopped, even before the stop event arrives.
    const staysLocal =
      scope.isLocal(ownedNameKey(project, name)) && (client.hasDockerNames || local.length === 0);
    return staysLocal ? local : own;
  }
  if (targets.length === 0) return orNull(hostTargets(directory, name));
  if (projectsOf(targets).length > 1) return [];
  return !scope.allowsCrossProject && foreignProject(client, targets) !== null ? [] : targets;
}

/** What a name with a dot means outside our domain: NAME.HOST, or the full member name of a host. */
export function resolveDotted(directory: Directory, name: string): Meaning {
  const [label, rest] = splitName(name);
  const containers = directory.containersNamed(label, directory.hostsNamed(rest));
  return orNull(containers.length > 0 ? containers : hostTargets(directory, name));
}

/**
 * What a name in our domain means: NAME, NAME.HOST, NAME.PROJECT or NAME.PROJECT.project, each followed by the domain.
 * If a host and a project have the same name, the host is meant. But if the sender (`askingProject`) is in that
 * project, it gets only its own project's containers on that host.
 */
export function resolveInDomain(
  directory: Directory,
  asked: string,
  askingProject: () => string | null = () => null,
): readonly Target[] {
  const name = asked.slice(0, -DOMAIN_SUFFIX.length);
  const [label, rest] = splitName(name);
  const targets = directory.holdersOf(label);
  if (rest === '') return targets.length > 0 ? targets : hostTargets(directory, name);
  const byHost = resolveDotted(directory, name) ?? [];
  if (directory.hostsNamed(rest).length === 0) {
    const [project] = qualifiersOf(asked, 'project');
    return byHost.length > 0 ? byHost : targets.filter((each) => projectOf(each) === project);
  }
  const meansProject = directory.projectHas(rest, label) && askingProject() === rest;
  return meansProject ? inProject(byHost, rest) : byHost;
}

/** The projects of these targets, as far as they are known. Null stands for the containers without a project. */
export function projectsOf(targets: readonly Target[]): readonly (string | null)[] {
  return [...new Set(targets.map(announcedProject))].filter((project) => project !== undefined);
}

/** A project of these targets that is not the client's; null if there is none, or if the client has no project. */
export function foreignProject({ project }: Client, targets: readonly Target[]): string | null {
  return project === null
    ? null
    : (projectsOf(targets).find((each) => each !== null && each !== project) ?? null);
}

/**
 * The targets to put into a response, in their order: this host's first, and shuffled so that replicas share the load.
 * Unreachable ones are left out, and so are unhealthy, starting and paused ones while a healthy one exists. Of the rest,
 * those on a host without an agent are left out while another exists.
 */
export function targetsToOffer(targets: readonly Target[], random: () => number): readonly Target[] {
  if (targets.length === 1) return targets.filter(isReachable);
  const preferring = (all: readonly Target[], isGood: (target: Target) => boolean): readonly Target[] =>
    all.some(isGood) ? all.filter(isGood) : all;
  const reachable = withoutDrained(targets).filter(isReachable);
  const healthy = preferring(reachable, (target) => containerOf(target)?.healthy !== false);
  return preferring(healthy, (target) => target.kind === 'service' || hasAgent(target.host.liveness))
    .map((target) => ({ target, rank: Number(!hostOf(target)?.isOwn) + random() }))
    .sort((a, b) => a.rank - b.rank)
    .map(({ target }) => target);
}

function withoutDrained(targets: readonly Target[]): readonly Target[] {
  const hasSubstitute = targets.some((target) => target.kind === 'container' && isSubstitute(target));
  return hasSubstitute ? targets.filter((target) => !hostOf(target)?.isDrained) : targets;
}

/** The targets that belong to a project. If none is known to, the targets whose project is unknown. */
function inProject(targets: readonly Target[], project: string): readonly Target[] {
  const known = targets.filter((target) => projectOf(target) === project);
  return known.length > 0 ? known : targets.filter((target) => projectOf(target) === undefined);
}

function hostTargets(directory: Directory, name: string): readonly Target[] {
  return directory.hostsNamed(name).map((host) => ({ kind: 'host', host }));
}

export function orNull(targets: readonly Target[]): Meaning {
  return targets.length > 0 ? targets : null;
}
