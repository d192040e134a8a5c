/** Collects what the catalog and recent queries say about each DNS name, as input for outage-actions.ts. Pure. */
import {
  isShortId,
  nameOfKey,
  networkOfKey,
  type OwnedNameKey,
  projectOfKey,
} from '../../../cluster/state/containers/names.ts';
import type { CatalogHost, Service } from '../../catalog/catalog.ts';
import type { LocalContainer } from '../../catalog/local/local-container.ts';
import { Directory } from '../resolve/directory.ts';
import { listDockerNames, namesAtNetworks, type Suffix } from '../resolve/docker-names.ts';
import { resolveDotted } from '../resolve/lookup.ts';
import { reverseName } from '../resolve/message.ts';
import type { Usage } from '../usage.ts';

export type FactKind =
  /** A container or a service has the name on `network`. */
  | 'running'
  /** A host has reserved the name on `network`, also for a container that is stopped or removed. */
  | 'owned'
  /** A `--link` alias of a local container. */
  | 'link'
  /** The name of a local project's service on the shared network. */
  | 'local-project'
  | 'host'
  /** A container's name qualified by its host: NAME.HOST. */
  | 'at-host'
  /** A name that may also exist outside the cluster, such as a reverse name or an alias with a dot. */
  | 'shared'
  /** A name that containers look up, in a cluster with too many names to list. */
  | 'in-use'
  /** How recent queries for the name were handled. See `Usage`. */
  | 'answered'
  | 'passed-on'
  | 'asked-upstream'
  | 'external';

export interface Fact {
  readonly kind: FactKind;
  readonly name: string;
  /** The named network of the fact; undefined for the shared network, and for the kinds that have none. */
  readonly network: string | undefined;
}

/** Which names the kernel's interception table lists. */
export interface Coverage {
  /** Whether all names are listed; false if the cluster has too many. */
  readonly isComplete: boolean;
  /** The networks on which Docker resolves names for local containers. */
  readonly dockerNetworks: readonly Suffix[];
}

export type RecentUsage = Pick<Usage, 'answered' | 'passedOn' | 'askedUpstream' | 'external'>;

function fact(kind: FactKind, name: string, network?: string): Fact {
  return { kind, name, network };
}

export function localFacts(
  directory: Directory,
  containers: readonly LocalContainer[],
  { isComplete }: Coverage,
): readonly Fact[] {
  const facts: Fact[] = [];
  const projects = new Set<string | null>();
  for (const container of containers) {
    const { links, service, project, isRunning, isOnNetwork } = container;
    for (const alias of links.keys()) facts.push(fact('link', alias));
    if (isRunning && isOnNetwork) projects.add(project);
    // A local service counts even before it has an address.
    if (service === null || !isComplete) continue;
    for (const name of namesAtNetworks(directory, [container], service)) facts.push(fact('shared', name));
  }
  for (const key of directory.hosts.find(({ isOwn }) => isOwn)?.ownedNames ?? []) {
    if (networkOfKey(key) === undefined && projects.has(projectOfKey(key)))
      facts.push(fact('local-project', nameOfKey(key)));
  }
  return facts;
}

export function ownedFacts(keys: readonly OwnedNameKey[]): readonly Fact[] {
  return keys.map((key) => fact('owned', nameOfKey(key), networkOfKey(key)));
}

export function hostFacts(host: CatalogHost, { isComplete, dockerNetworks }: Coverage): readonly Fact[] {
  const facts: Fact[] = [];
  for (const { names, network } of host.containers) {
    for (const name of names) {
      const isOnlyId = isShortId(name) && name !== names[0];
      if (isComplete || !isOnlyId) facts.push(fact('running', name, network));
      if (!isComplete || isOnlyId) continue;
      for (const hostName of host.names) facts.push(fact('at-host', `${name}.${hostName}`));
    }
  }
  if (!isComplete) return facts;
  const shared = [
    ...[host, ...host.containers].flatMap(({ addresses }) => addresses.map(reverseName)),
    ...listDockerNames(new Directory([host]), dockerNetworks),
  ];
  for (const name of host.names) facts.push(fact('host', name));
  for (const name of new Set(shared)) facts.push(fact('shared', name));
  return facts;
}

export function serviceFacts(
  services: readonly Service[],
  { isComplete, dockerNetworks }: Coverage,
): readonly Fact[] {
  const running = services.map(({ name, network }) => fact('running', name, network));
  if (!isComplete) return running;
  const shared = [
    ...services.map(({ address }) => reverseName(address)),
    ...listDockerNames(new Directory([], [], services), dockerNetworks),
  ];
  return [...running, ...shared.map((name) => fact('shared', name))];
}

export function usageFacts(
  directory: Directory,
  usage: RecentUsage,
  { isComplete }: Coverage,
): readonly Fact[] {
  // Sorted, because each lookup changes the order of these names.
  const answered = usage.answered.keys().toSorted();
  const passedOn = usage.passedOn.keys().toSorted();
  // Skip aliases with a dot and NAME.NETWORK: their queries are never held back while no agent runs.
  const inUse = isComplete
    ? []
    : answered.filter((name) => !name.includes('.') || resolveDotted(directory, name));
  return [
    ...answered.map((name) => fact('answered', name)),
    ...passedOn.map((name) => fact('passed-on', name)),
    ...usage.askedUpstream
      .keys()
      .toSorted()
      .map((name) => fact('asked-upstream', name)),
    ...usage.external.keys().map((name) => fact('external', name)),
    ...inUse.map((name) => fact('in-use', name)),
  ];
}
