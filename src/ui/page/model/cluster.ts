/** Everything that the page derives from the document of applications, computed once for each version of it. Pure. */
import type { Applications } from '../../../api/applications.ts';
import { isFailing } from '../../../api/connections.ts';
import { endKey, type Flow, groupFlows } from './flows.ts';
import { type Application, containerKey, groupApplications, type Service } from './services.ts';

export interface Cluster extends Omit<Applications, 'services' | 'connections'> {
  readonly applications: readonly Application[];
  readonly services: readonly Service[];
  /** The service of each container, by the container's key, and of each service address. */
  readonly serviceOf: ReadonlyMap<string, Service>;
  readonly flows: readonly Flow[];
}

export function describeCluster({ connections, ...document }: Applications): Cluster {
  // A removed container stays as long as others try to reach it.
  const missed = new Set(connections.filter(isFailing).map(({ server }) => endKey(server)));
  for (const each of document.containers) missed.delete(containerKey(each));
  const containers = [
    ...document.containers,
    ...(document.removed ?? []).filter((each) => missed.has(containerKey(each))),
  ];
  const applications = groupApplications(containers, document.services ?? []);
  const services = applications.flatMap((each) => each.services);
  const serviceOf = new Map(
    services.flatMap((service) =>
      [...service.containers.map(containerKey), ...service.addresses.map(({ address }) => address)].map(
        (key) => [key, service] as const,
      ),
    ),
  );
  return {
    ...document,
    containers,
    applications,
    services,
    serviceOf,
    flows: groupFlows(connections, serviceOf),
  };
}

/** When a host that is unreachable was last seen; null if that is not known. */
export function lastSeen({ hosts }: Cluster, id: string): string | null {
  return hosts.find((host) => host.id === id)?.lastSeen ?? null;
}
