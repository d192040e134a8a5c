/** Everything that the page derives from the `Applications` document, once for each version. Pure. */
import type { Applications, Connection, Container } from '../../../api/applications.ts';
import { isFailing } from '../../../api/connections.ts';
import { endKey, type Flow, groupFlows } from './flows.ts';
import { goneTest } from './gone.ts';
import type { RatedContainer } from './health.ts';
import { type Application, containerKey, groupApplications, isReplica, type Service } from './services.ts';

export interface Cluster extends Omit<Applications, 'services' | 'connections'> {
  readonly applications: readonly Application[];
  readonly services: readonly Service[];
  /** The service of each container, by the container's key, and of each service address. */
  readonly serviceOf: ReadonlyMap<string, Service>;
  readonly flows: readonly Flow[];
}

export function describeCluster({ connections, ...document }: Applications): Cluster {
  const containers = ratedContainers({ ...document, connections });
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
    flows: groupFlows(connections, serviceOf, goneTest(document)),
  };
}

/**
 * The containers to show, with `isMissed` if clients fail to reach them. A removed container is included while
 * connections to it fail.
 */
function ratedContainers(document: Applications): readonly RatedContainer[] {
  const { containers, connections, removed = [], services = [] } = document;
  const servers = connections.filter(isFailing).map(({ server }) => server);
  const missedKeys = new Set(servers.map(endKey));
  const missedAddresses = new Set(servers.map(({ address }) => address));
  const missedServices = services.filter(({ address }) => missedAddresses.has(address));
  const cutKeys = new Set(connections.filter(isCutAtServer).map(({ server }) => endKey(server)));
  const isMissed = (container: Container): boolean =>
    missedKeys.has(containerKey(container)) ||
    missedServices.some((entry) => isReplica(container, entry)) ||
    (cutKeys.has(containerKey(container)) && !hasSubstitute(container, document));

  const present = new Set(containers.map(containerKey));
  const gone = removed.filter(
    (each) => missedKeys.has(containerKey(each)) && !present.has(containerKey(each)),
  );
  return [...containers, ...gone].map((each) => ({ ...each, isMissed: isMissed(each) }));
}

/**
 * Whether the server's host is unavailable, and the client is on another host. Such a connection counts as broken
 * even before it fails, because a client with a connection pool may make no new attempt for minutes.
 */
function isCutAtServer({ client, server, unavailableHost: host }: Connection): boolean {
  return host !== undefined && host.id === server.node?.id && host.id !== client.node?.id;
}

/** Whether another replica of the container's Compose service or service address is available. */
function hasSubstitute(container: Container, { containers }: Applications): boolean {
  const { project, service, replicaOf, networks } = container;
  // Each named network has its own services, whose names other networks may use too.
  const sharesNetwork = (other: Container): boolean =>
    other.networks.some(({ kind, name }) => kind === 'named' && networks.some((own) => own.name === name));
  const isSameService = (other: Container): boolean =>
    (service !== null && other.service === service && other.project === project) ||
    (replicaOf !== undefined && other.replicaOf === replicaOf && sharesNetwork(other));
  return containers.some((other) => other.state === 'running' && !other.unavailable && isSameService(other));
}

/** When a host that is unreachable was last seen; null if that is not known. */
export function lastSeen({ hosts }: Cluster, id: string): string | null {
  return hosts.find((host) => host.id === id)?.lastSeen ?? null;
}
