/**
 * Groups containers into services, and services into applications. An application is a Compose project. Containers
 * without a project are a service each, in an application named after their network. Pure.
 */
import type { Container } from '../../../api/applications.ts';
import type { ServiceEntry } from '../../../api/networks.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { type Condition, groupCondition } from './health.ts';
import { compareNames, distinct } from './words.ts';

export interface Service {
  readonly key: string;
  readonly name: string;
  /** The key and the name of its application. */
  readonly app: Pick<Application, 'key' | 'name'>;
  readonly containers: readonly Container[];
  /** The containers that a search has singled out, the best matches first; left out if it found the whole service. */
  readonly matches?: readonly Container[];
  readonly condition: Condition;
  /** The service addresses of which its containers are replicas, running or not. */
  readonly addresses: readonly ServiceEntry[];
}

export interface Application {
  readonly key: string;
  readonly name: string;
  readonly isProject: boolean;
  readonly networks: readonly string[];
  readonly services: readonly Service[];
}

export function containerKey({ node, name }: Pick<Container, 'node' | 'name'>): string {
  return `${node.name}/${name}`;
}

export function containersOf(services: readonly Service[]): readonly Container[] {
  return services.flatMap(({ containers }) => containers);
}

/** The web UI's label for these services. It avoids plain "Service", which in all commands means a service address. */
export function serviceKind(services: readonly Service[]): 'Compose service' | 'Container' {
  return services.some(isComposeService) ? 'Compose service' : 'Container';
}

export function isComposeService({ containers }: Service): boolean {
  return containers.some(({ service }) => service !== null);
}

export function hostsOf(containers: readonly Container[]): readonly string[] {
  return distinct(containers.map(({ node }) => node.name)).toSorted(compareNames);
}

export function networksOf(containers: readonly Container[]): readonly string[] {
  return distinct(containers.flatMap(({ networks }) => networks.map(({ name }) => name))).toSorted(
    compareNames,
  );
}

/** The applications by name, projects first. */
export function groupApplications(
  containers: readonly Container[],
  entries: readonly ServiceEntry[],
): readonly Application[] {
  const projects = [...groupBy(containers, ({ project }) => project)].flatMap(([project, members]) => {
    if (project === null) return [];
    const parts = deployments(members);
    return parts.map((part) => {
      const name = parts.length === 1 ? project : `${project} (${networksOf(part).join(', ')})`;
      return application(name, name, part, entries);
    });
  });
  const loose = containers.filter(({ project }) => project === null);
  const others = [...groupBy(loose, (each) => networksOf([each])[0] ?? 'no network')].map(
    ([network, members]) => application(`network:${network}`, `Containers on ${network}`, members, entries),
  );
  return [projects, others].flatMap((some) => some.sort((a, b) => compareNames(a.name, b.name)));
}

/**
 * Splits a project into the parts that share no network. Compose names a project after its directory, so staging and
 * production often have the same name.
 */
function deployments(containers: readonly Container[]): readonly (readonly Container[])[] {
  const merged = new Map<string, string>();
  const rootOf = (network: string): string => {
    const next = merged.get(network);
    return next === undefined ? network : rootOf(next);
  };
  for (const { networks } of containers) {
    const [root = '', ...others] = distinct(networks.map(({ name }) => rootOf(name)));
    for (const other of others) merged.set(other, root);
  }
  const [fallback = ''] = networksOf(containers);
  return [...groupBy(containers, ({ networks }) => rootOf(networks[0]?.name ?? fallback)).values()];
}

function application(
  key: string,
  name: string,
  members: readonly Container[],
  entries: readonly ServiceEntry[],
): Application {
  const services = [...groupBy(members, (each) => each.service ?? each.name)].map(
    ([service, containers]) => ({
      key: `${key}/${service}`,
      name: service,
      app: { key, name },
      containers: containers.toSorted((a, b) => compareNames(containerKey(a), containerKey(b))),
      condition: groupCondition(containers),
      addresses: entries.filter((entry) => containers.some((each) => isReplica(each, entry))),
    }),
  );
  services.sort((a, b) => compareNames(a.name, b.name));
  return { key, name, isProject: members[0]?.project !== null, networks: networksOf(members), services };
}

/**
 * Whether a container is a replica of a service. Both `replicaOf` and the address are checked: the last known
 * containers of an unreachable host lack `replicaOf`, and stopped containers lack an address.
 */
export function isReplica(
  { replicaOf, networks }: Container,
  { name, network, replicas }: ServiceEntry,
): boolean {
  const own = networks.find((each) => each.name === network)?.addresses;
  return own !== undefined && (replicaOf === name || replicas.some(({ address }) => own.includes(address)));
}
