/**
 * Decides which of the containers with a given name (its "holders") a client can mean. Many applications have a `db`,
 * and advice that takes the wrong `db` connects two applications. Pure.
 */
import type { Container, ContainerNetwork } from '../../api/applications.ts';
import { nameAfterTasks, parseName, splitName } from '../../services/catalog/name-grammar.ts';
import { usesHostNetwork } from './separation.ts';

/** A client with the containers of its application. */
export interface NameScope {
  readonly client: Container;
  /** Includes the client and removed containers. Empty if the client has no Compose project. */
  readonly members: readonly Container[];
}

/** The first network of `one` on which `other` is too. */
export function commonNetwork(one: Container, other: Container): ContainerNetwork | undefined {
  return commonNetworks(one, other)[0];
}

export function commonNetworks(one: Container, other: Container): readonly ContainerNetwork[] {
  const isShared = ({ name, kind }: ContainerNetwork): boolean =>
    (kind !== 'local' || one.node.id === other.node.id) &&
    other.networks.some((each) => each.name === name && each.kind === kind);
  return one.networks.filter(isShared);
}

export function isOnNamedNetwork({ networks }: Container): boolean {
  return networks.some(({ kind }) => kind === 'named');
}

/**
 * Builds the scope from the containers with the client's project name. Compose takes that name from the directory, so
 * staging and production may share it. If the client's service also runs on separate named networks, the containers
 * there count as another deployment and are left out.
 */
export function scopeOf(client: Container, project: readonly Container[]): NameScope {
  if (!isOnNamedNetwork(client) || client.service === null) return { client, members: project };
  const isApart = (container: Container): boolean => !commonNetwork(container, client);
  const copies = project.filter((each) => each.service === client.service && !each.removed && isApart(each));
  const otherNetworks = new Set(copies.flatMap(namedNetworksOf));
  const isOfOtherDeployment = (container: Container): boolean =>
    namedNetworksOf(container).some((name) => otherNetworks.has(name)) && isApart(container);
  return { client, members: project.filter((container) => !isOfOtherDeployment(container)) };
}

/** Whether both containers are on named networks and share no network, as two applications would be. */
export function areOnSeparateNetworks(one: Container, other: Container): boolean {
  return isOnNamedNetwork(one) && isOnNamedNetwork(other) && !commonNetwork(one, other);
}

export function namedNetworksOf({ networks }: Container): readonly string[] {
  return networks.filter(({ kind }) => kind === 'named').map(({ name }) => name);
}

/** Whether the name is a service or a dependency of the client's application, even if no container has the name. */
export function claimsName({ members }: NameScope, name: string): boolean {
  return members.some(
    ({ service, dependsOn }) => service?.toLowerCase() === name || dependsOn?.includes(name),
  );
}

/** Whether the client can mean this holder by the name, which is in lower case and may have any form that DNS accepts. */
export function canMean(scope: NameScope, holder: Container, asked: string): boolean {
  const { client, members } = scope;
  const name = nameAfterTasks(asked) ?? asked;
  if (members.includes(holder) || namesApplicationOf(holder, name)) return true;

  const [label, qualifier] = splitName(name);
  const isShort = qualifier === '';
  if (isShort && claimsName(scope, name)) return false;
  const areWithoutProject = client.project === null && holder.project === null;
  const mayBeOneApplication = areWithoutProject && !areOnSeparateNetworks(client, holder);
  if (holder.name.toLowerCase() === label && (mayBeOneApplication || !isShort)) return true;

  if (usesHostNetwork(client)) return holder.networks.some(({ kind }) => kind === 'shared');
  const networks = commonNetworks(holder, client);
  if (!isShort || areWithoutProject) return networks.length > 0;
  // On the shared network, only a real lookup tells whether a short name crosses from one project to another.
  const crossesProjects = client.project !== null && holder.project !== null;
  return networks.some(
    (network) => hasNameOn(network, holder, name) && !(network.kind === 'shared' && crossesProjects),
  );
}

/** Whether the name includes the holder's project or network, as in `db.production`. */
function namesApplicationOf({ project, networks }: Container, name: string): boolean {
  return parseName(name).some(({ scope, qualifier }) => {
    if (scope === 'project') return qualifier === project;
    return scope === 'network' && networks.some((network) => network.name.toLowerCase() === qualifier);
  });
}

/**
 * Whether a container has a given name on a network. A local network or a hidden container lists no names, so the
 * container's name and Compose service are used instead, which Docker always resolves.
 */
function hasNameOn({ names }: ContainerNetwork, holder: Container, name: string): boolean {
  const known = names.length > 0 ? names : [holder.name.toLowerCase(), holder.service];
  return known.includes(name) || holder.replicaOf === name;
}
