/**
 * Remembers which names belong to which Compose project, so that a name does not go to another project while its own
 * container is stopped, removed or on a lost host. Reads no clock and does no I/O.
 */

import { projectOfKey, type ServiceKey, serviceKey } from '../../cluster/state/names.ts';
import { SERVICES_MAX } from '../../config/limits.ts';
import { type HostNames, projectOf } from './directory.ts';
import { isServiceName, type LocalContainer } from './local-containers.ts';

/** How many services a host remembers of projects that have no container on it any more. */
const FORMER_SERVICES_MAX = 128;
/** How long a removed container keeps its names on this host: long enough for Compose to recreate it. */
const RECREATION_MS = 10_000;

/**
 * The services that this host announces, oldest first: those it knew `before`, and all that its containers and the `others`
 * show of the projects that have a container on the network here.
 */
export function servicesOf(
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
