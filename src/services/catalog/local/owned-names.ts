/**
 * Remembers which Compose project or named network owns each name, so that the name does not pass to another owner
 * while its container is stopped, removed or on a lost host. Reads no clock and does no I/O.
 */

import type { HostNames } from '../../../cluster/state/containers/host-list.ts';
import {
  isShortId,
  nameOfKey,
  networkOfKey,
  type OwnedNameKey,
  ownedNameKey,
  projectOfKey,
} from '../../../cluster/state/containers/names.ts';
import { OWNED_NAMES_MAX } from '../../../config/limits.ts';
import { cached } from '../../../lib/collections/immutable.ts';
import { namesOn } from '../hosts.ts';
import { isOwnable, projectOfContainer } from './compose.ts';
import type { LocalContainer } from './local-container.ts';

/**
 * The most former names that a host remembers. The limit applies separately to the names of projects that have no
 * container on the host any more, and to the names of removed containers on named networks.
 */
const FORMER_OWNED_NAMES_MAX = 128;
/** The most owned names of a host that may be on named networks. */
const NETWORK_OWNED_NAMES_MAX: number = OWNED_NAMES_MAX / 2;

/**
 * The owned names that this host announces, given those that it knew `before` and the ids of the named
 * `networks`.
 */
export function ownedNamesOf(
  before: readonly OwnedNameKey[],
  containers: readonly LocalContainer[],
  others: readonly HostNames[],
  networks: readonly string[] = [],
): readonly OwnedNameKey[] {
  const onShared = before.filter((key) => networkOfKey(key) === undefined);
  const onNamed = before.filter((key) => networks.includes(networkOfKey(key) ?? ''));
  return [
    ...networkOwnedNames(onNamed, containers),
    ...projectOwnedNames(
      onShared,
      containers,
      others.map((host) => namesOn(host, undefined)),
    ),
  ].slice(0, OWNED_NAMES_MAX);
}

/**
 * The names that this host's running or stopped containers have on named networks, and the most recent names of its
 * removed containers.
 */
function networkOwnedNames(
  before: readonly OwnedNameKey[],
  containers: readonly LocalContainer[],
): readonly OwnedNameKey[] {
  const present = new Set(containers.flatMap(keysOnNamedNetworks));
  // A network forgets the name of a container that still exists, but has moved to another network or dropped
  // the name.
  const existing = new Set(containers.flatMap(keysWithoutNetwork));
  const former = before
    .filter((key) => !present.has(key) && !existing.has(ownedNameKey(projectOfKey(key), nameOfKey(key))))
    .slice(-FORMER_OWNED_NAMES_MAX);
  return [...former, ...[...present].sort()].slice(-NETWORK_OWNED_NAMES_MAX);
}

const keysOnNamedNetworks = cached((container: LocalContainer): readonly OwnedNameKey[] => {
  const { isPublished, project, attachments, service } = container;
  if (!isPublished) return [];
  const isKept = (name: string): boolean => (project === null ? !isShortId(name) : isOwnable(project, name));
  return attachments.flatMap(({ network, names }) => {
    if (network === undefined) return [];
    const all = service === null ? names : [...names, service];
    return all.filter(isKept).map((name) => ownedNameKey(project ?? '', name, network));
  });
});

const keysWithoutNetwork = cached((container: LocalContainer): readonly OwnedNameKey[] => {
  const { project, name, names, attachments } = container;
  if (project === null) return [ownedNameKey('', name.toLowerCase())];
  return [...names, ...attachments.flatMap((each) => each.names)].map((each) => ownedNameKey(project, each));
});

/**
 * The owned names of the shared network, oldest first: those known `before`, and for each project that has a container
 * on that network here, all names that it has on this host and on the `others`.
 */
function projectOwnedNames(
  before: readonly OwnedNameKey[],
  containers: readonly LocalContainer[],
  others: readonly HostNames[],
): readonly OwnedNameKey[] {
  const projects = new Set(
    containers.filter(({ isOnNetwork }) => isOnNetwork).flatMap(({ project }) => project ?? []),
  );
  if (projects.size === 0) return before.slice(-FORMER_OWNED_NAMES_MAX);
  const isCurrent = (key: OwnedNameKey): boolean => projects.has(projectOfKey(key));
  const keysOf = (project: string | null | undefined, names: readonly string[]): readonly OwnedNameKey[] =>
    project != null && projects.has(project)
      ? names.filter((name) => isOwnable(project, name)).map((name) => ownedNameKey(project, name))
      : [];
  const present = new Set([
    ...containers.flatMap(({ project, projectNames }) => keysOf(project, projectNames)),
    ...others.flatMap((host) =>
      host.containers.flatMap((container) => keysOf(projectOfContainer(container), container.names)),
    ),
  ]);
  const all = [
    ...new Set([...before, ...present, ...others.flatMap(({ ownedNames }) => ownedNames.filter(isCurrent))]),
  ];
  const former = all.filter((key) => !isCurrent(key)).slice(-FORMER_OWNED_NAMES_MAX);
  // At the limit, prefer names that are already known here to those that other hosts remember. Otherwise the list would
  // never stop changing.
  const kept = new Set(
    [...new Set([...present, ...all.filter(isCurrent), ...former])].slice(0, OWNED_NAMES_MAX),
  );
  return all.filter((key) => kept.has(key));
}
