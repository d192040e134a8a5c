/**
 * Remembers which names belong to which Compose project or named network, so that a name does not go to another one while
 * its own container is stopped, removed or on a lost host. Reads no clock and does no I/O.
 */

import {
  isShortId,
  nameOfKey,
  networkOfKey,
  projectOfKey,
  type ServiceKey,
  serviceKey,
} from '../../../cluster/state/names.ts';
import { SERVICES_MAX } from '../../../config/limits.ts';
import { isServiceName, type LocalContainer } from '../../announce/local-containers.ts';
import { type HostNames, namesOn, projectOf } from './directory.ts';

/** How many services a host remembers of projects that have no container on it any more, and of removed containers on named networks. */
const FORMER_SERVICES_MAX = 128;
/** The part of a host's services that named networks may take. */
const NETWORK_SERVICES_MAX: number = SERVICES_MAX / 2;
/** How long a removed container keeps its names on this host: long enough for Compose to recreate it. */
const RECREATION_MS = 10_000;

/** The services that this host announces, given those that it knew `before` and the ids of the named `networks`. */
export function servicesOf(
  before: readonly ServiceKey[],
  containers: readonly LocalContainer[],
  others: readonly HostNames[],
  networks: readonly string[] = [],
): readonly ServiceKey[] {
  const onShared = before.filter((key) => networkOfKey(key) === undefined);
  const onNamed = before.filter((key) => networks.includes(networkOfKey(key) ?? ''));
  return [
    ...networkServices(onNamed, containers),
    ...projectServices(
      onShared,
      containers,
      others.map((host) => namesOn(host, undefined)),
    ),
  ].slice(0, SERVICES_MAX);
}

/** The names that this host's containers have on named networks, running or stopped, and the last ones that they had. */
function networkServices(
  before: readonly ServiceKey[],
  containers: readonly LocalContainer[],
): readonly ServiceKey[] {
  const published = containers.filter(({ isPublished }) => isPublished);
  const present = new Set(
    published.flatMap(({ project, attachments }) =>
      attachments.flatMap(({ network, names }) =>
        network === undefined
          ? []
          : names
              .filter((name) => (project === null ? !isShortId(name) : isServiceName(project, name)))
              .map((name) => serviceKey(project ?? '', name, network)),
      ),
    ),
  );
  // A network forgets the name of a container that still exists, but has moved to another network or dropped the name.
  const existing = new Set(
    containers.flatMap(({ project, name, names, attachments }) =>
      project === null
        ? serviceKey('', name.toLowerCase())
        : [...names, ...attachments.flatMap((each) => each.names)].map((each) => serviceKey(project, each)),
    ),
  );
  const former = before
    .filter((key) => !present.has(key) && !existing.has(serviceKey(projectOfKey(key), nameOfKey(key))))
    .slice(-FORMER_SERVICES_MAX);
  return [...former, ...[...present].sort()].slice(-NETWORK_SERVICES_MAX);
}

/**
 * The services of the shared network, oldest first: those known `before`, and all that this host's containers and the `others`
 * show of the projects that have a container on that network here.
 */
function projectServices(
  before: readonly ServiceKey[],
  containers: readonly LocalContainer[],
  others: readonly HostNames[],
): readonly ServiceKey[] {
  const projects = new Set(
    containers.filter(({ isOnNetwork }) => isOnNetwork).flatMap(({ project }) => project ?? []),
  );
  const isCurrent = (key: ServiceKey): boolean => projects.has(projectOfKey(key));
  const keysOf = (project: string | null | undefined, names: readonly string[]): readonly ServiceKey[] =>
    project != null && projects.has(project)
      ? names.filter((name) => isServiceName(project, name)).map((name) => serviceKey(project, name))
      : [];
  const present = new Set([
    ...containers.flatMap(({ project, services }) => keysOf(project, services)),
    ...others.flatMap((host) =>
      host.containers.flatMap((container) => keysOf(projectOf({ container }), container.names)),
    ),
  ]);
  const all = [
    ...new Set([...before, ...present, ...others.flatMap(({ services }) => services.filter(isCurrent))]),
  ];
  const former = all.filter((key) => !isCurrent(key)).slice(-FORMER_SERVICES_MAX);
  // At the limit, what is known already wins over what other hosts remember, so that the list does not change forever.
  const kept = new Set(
    [...new Set([...present, ...all.filter(isCurrent), ...former])].slice(0, SERVICES_MAX),
  );
  return all.filter((key) => kept.has(key));
}

/** The names of which each project has a container on this host, or had one a moment ago. */
export class LocalServices {
  /** When each name's last container was removed; infinite while one exists. */
  readonly #goneAtMs = new Map<ServiceKey, number>();

  update(containers: readonly Pick<LocalContainer, 'project' | 'names'>[], nowMs: number): void {
    for (const [key, goneAtMs] of this.#goneAtMs) {
      if (goneAtMs + RECREATION_MS < nowMs) this.#goneAtMs.delete(key);
      else this.#goneAtMs.set(key, Math.min(goneAtMs, nowMs));
    }
    for (const { project, names } of containers)
      if (project !== null)
        for (const name of names) this.#goneAtMs.set(serviceKey(project, name), Number.POSITIVE_INFINITY);
  }

  has(key: ServiceKey, nowMs: number): boolean {
    return (this.#goneAtMs.get(key) ?? Number.NEGATIVE_INFINITY) + RECREATION_MS > nowMs;
  }
}
