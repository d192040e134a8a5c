/** The problems of DNS that `status` reports. Pure. */

import type { Problem } from '../../api/status.ts';
import { DOMAIN } from '../../cluster/state/names.ts';
import { CONTAINER_NAMES_MAX, NAMES_PER_CONTAINER_MAX } from '../../config/limits.ts';
import { shortList, TsflannelError } from '../../lib/errors.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Directory } from './directory.ts';
import type { Shadow } from './lan-names.ts';
import type { LocalContainer } from './local-containers.ts';
import { findNdots, type ResolverSettings } from './resolver-settings.ts';
import type { Obstacle } from './upstream.ts';
import type { Crossing } from './usage.ts';

/** How many examples a problem names. */
const SHOWN = 5;

/** The problems that follow from which containers exist. */
export function namingProblems(
  directory: Directory,
  containers: readonly LocalContainer[],
): readonly Problem[] {
  const holders = projectsByName(directory);
  return [
    ...dockerConflicts(holders, containers),
    ...ambiguousNames(holders),
    ...hostLikeProjects(directory, holders),
    ...omittedNames(containers),
  ];
}

/** For each name of a running container, the projects of its holders; null stands for no project. */
type Holders = ReadonlyMap<string, ReadonlySet<string | null>>;

function projectsByName({ hosts }: Directory): Holders {
  const holders = new Map<string, Set<string | null>>();
  for (const container of hosts.flatMap((host) => host.containers)) {
    const { project } = container;
    if (project !== undefined)
      for (const name of container.names) holders.set(name, (holders.get(name) ?? new Set()).add(project));
  }
  return holders;
}

/** Docker resolves the names of this host's containers before the agent sees a query, and knows no projects. */
function dockerConflicts(holders: Holders, containers: readonly LocalContainer[]): readonly Problem[] {
  const attached = containers.filter(({ isRunning, hasDockerNames }) => isRunning && hasDockerNames);
  const projects = new Set(attached.flatMap(({ project }) => project ?? []));
  const services = new Set(
    containers.flatMap(({ project, services }) => services.map((name) => `${name} ${project}`)),
  );
  const conflicts = attached.flatMap((holder) =>
    holder.names.flatMap((name) =>
      [...projects]
        .filter((project) => project !== holder.project)
        .filter((project) => services.has(`${name} ${project}`) || holders.get(name)?.has(project))
        .map((project) => `"${name}" can lead project ${project} to ${holder.name}`),
    ),
  );
  return problemIf(conflicts, (list) => ({
    code: 'names-conflict',
    severity: 'error',
    text: `Docker resolves names of this host's containers without regard to their Compose project: ${list}.`,
    fix: `Use NAME.PROJECT.${DOMAIN} in the applications and rename one of the services, or run the projects on different hosts.`,
  }));
}

function ambiguousNames(holders: Holders): readonly Problem[] {
  const names = [...holders]
    .filter(([, projects]) => projects.size > 1)
    .map(
      ([name, projects]) =>
        `${name} (${shortList([...projects].map((each) => each ?? 'no project').sort(), SHOWN)})`,
    );
  return problemIf(names, (list) => ({
    code: 'names-ambiguous',
    severity: 'warning',
    text: `Several Compose projects use the same name: ${list}. Each project gets its own containers, and other containers get no address.`,
    fix: `From outside these projects, use NAME.PROJECT.${DOMAIN}.`,
  }));
}

function hostLikeProjects(directory: Directory, holders: Holders): readonly Problem[] {
  const projects = new Set([...holders.values()].flatMap((each) => [...each]));
  const names = directory.hosts.flatMap((host) => host.names).filter((name) => projects.has(name));
  return problemIf(names, (list) => ({
    code: 'names-ambiguous',
    severity: 'warning',
    text: `A Compose project has the name of a host: ${list}. NAME.HOST.${DOMAIN} means the containers of the host.`,
    fix: `For the project's service, use NAME.PROJECT.project.${DOMAIN}.`,
  }));
}

function omittedNames(containers: readonly LocalContainer[]): readonly Problem[] {
  const named = containers.filter((each) => each.isRunning && each.isPublished && each.addresses.length > 0);
  const crowded = named
    .filter(({ names }) => names.length > NAMES_PER_CONTAINER_MAX)
    .map(({ name, names }) => `${name} (from "${names[NAMES_PER_CONTAINER_MAX]}" on)`);
  const tooMany: Problem = {
    code: 'names-not-shared',
    severity: 'warning',
    text: `This host runs more than ${CONTAINER_NAMES_MAX} containers, and other hosts know only that many by name.`,
    fix: 'Reach the others by their addresses, or start them on another host.',
  };
  return [
    ...problemIf(crowded, (list) => ({
      code: 'names-not-shared',
      severity: 'warning',
      text: `A container can have ${NAMES_PER_CONTAINER_MAX} DNS names, including its host name and id. Further names are left out: ${list}.`,
      fix: 'Give these containers fewer network aliases.',
    })),
    ...(named.length > CONTAINER_NAMES_MAX ? [tooMany] : []),
  ];
}

export function crossingProblems(crossings: readonly Crossing[]): readonly Problem[] {
  const describe = (wasAnswered: boolean, verb: string): readonly string[] =>
    crossings
      .filter((each) => each.wasAnswered === wasAnswered)
      .map(({ container, name, project }) => `${container} ${verb} "${name}" of project ${project}`);
  return [
    ...problemIf(describe(true, 'uses'), (list) => ({
      code: 'names-cross-project',
      severity: 'warning',
      text: `Containers use services of other Compose projects by their short names: ${list}.`,
      fix: `If that is intended, use NAME.PROJECT.${DOMAIN}. To forbid it, set "CrossProjectNames": false in the network configuration.`,
    })),
    ...problemIf(describe(false, 'was not given'), (list) => ({
      code: 'names-withheld',
      severity: 'warning',
      text: `Containers got no address for a name that only other Compose projects run now: ${list}.`,
      fix: `Start the project's own service, or use NAME.PROJECT.${DOMAIN} for that of the other project.`,
    })),
  ];
}

export function resolverProblems(
  containers: readonly LocalContainer[],
  { ndots }: ResolverSettings,
  lan: { readonly wildcards: readonly string[]; readonly shadows: readonly Shadow[] },
): readonly Problem[] {
  const withNdots = containers
    .filter(({ isRunning, hasDockerNames }) => isRunning && hasDockerNames)
    .flatMap(({ name, dnsOptions }) => {
      if (dnsOptions.length === 0) return ndots === null ? [] : `${ndots.option} in ${ndots.file}`;
      const option = findNdots(dnsOptions);
      return option === undefined ? [] : `${option} of container ${name}`;
    });
  const shadows = lan.shadows.map(({ name, lanName }) => (name === lanName ? name : `${name} (${lanName})`));
  return [
    ...problemIf(withNdots, (list) => ({
      code: 'names-ndots',
      severity: 'warning',
      text: `Docker does not resolve short names of containers on other hosts where the option ndots is set: ${list}.`,
      fix: `Remove the option, or override it with "dns_opt: [edns0]" in compose.yaml, and recreate the containers. Names that end in .${DOMAIN} work with it.`,
    })),
    ...problemIf(lan.wildcards, (list) => ({
      code: 'names-wildcard-search',
      severity: 'warning',
      text: `Every name in the search domain ${list} has an address, so containers on docker0 get that one for every short name.`,
      fix: `Start them with --dns-search=. or on the network tsflannel, or use names that end in .${DOMAIN}.`,
    })),
    ...problemIf(shadows, (list) => ({
      code: 'names-shadow-lan',
      severity: 'warning',
      text: `A container has the name of a machine in your DNS, and other containers get the container: ${list}.`,
      fix: 'Use the full name of the machine, rename the container, or give it the label io.tsflannel.dns=false.',
    })),
  ];
}

export function unavailable(error: unknown): Problem {
  return {
    code: 'names-unavailable',
    severity: 'warning',
    text: `Containers of this host cannot resolve the names of other containers: ${textOf(error)}`,
    fix: fixOf(error) ?? 'Use a kernel with nfnetlink_log, nft_log and nft_limit; the agent tries again.',
  };
}

export function notShared(error: unknown): Problem {
  return {
    code: 'names-not-shared',
    severity: 'warning',
    text: `Other hosts do not know the newest names of this host's containers: ${textOf(error)}`,
    fix: fixOf(error) ?? 'The agent tries again; look at its log.',
  };
}

export const DETAILS_NOT_SHARED: Problem = {
  code: 'names-not-shared',
  severity: 'warning',
  text: "Other hosts do not know the Compose projects, the health and more than 16 names of this host's containers, because some hosts run an older version or are unreachable. Older versions do not keep projects apart.",
  fix: 'Upgrade and start tsflannel on all hosts, or remove those that are gone with "tsflannel member remove".',
};

export function sendersUnknown(error: unknown): Problem {
  return {
    code: 'names-senders-unknown',
    severity: 'warning',
    text: `${textOf(error)} A short name of a container on another host resolves only if it means the same to all containers on this host's user-defined networks, so not at all while one of them is outside the container network.`,
    fix: `${fixOf(error) ?? ''} Until then, use NAME.PROJECT.${DOMAIN}.`.trim(),
  };
}

export function resolverUnreached([resolver, obstacle]: readonly [Ip, Obstacle]): Problem {
  const cost = 'It cannot check whether that resolver knows a name that a container or host has as well.';
  return obstacle === 'dropped'
    ? {
        code: 'names-resolver-closed',
        severity: 'warning',
        text: `The firewall of this host drops the agent's DNS queries to ${resolver}. ${cost}`,
        fix: `Accept UDP port 53 to ${resolver} in the rules for OUTPUT; "nft list ruleset" shows them.`,
      }
    : {
        code: 'names-resolver-unreachable',
        severity: 'warning',
        text: `No route leads from this host to the resolver ${resolver}, which its containers use.`,
        fix: 'Check the routes of this host, and the resolvers in /etc/resolv.conf and /etc/docker/daemon.json.',
      };
}

function problemIf(examples: readonly string[], problem: (list: string) => Problem): readonly Problem[] {
  return examples.length === 0 ? [] : [problem(shortList([...new Set(examples)].sort(), SHOWN))];
}

export function textOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

function fixOf(error: unknown): string | null {
  return error instanceof TsflannelError ? error.refusal.fix : null;
}
