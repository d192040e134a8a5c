/** Says why a name leads to no container, and which name would. Pure. */

import type { Container, ContainerNetwork } from '../../api/applications.ts';
import { cause } from '../../api/problems/conclusions.ts';
import { list } from '../../api/problems/definition.ts';
import type { Conclusion } from '../../api/why.ts';
import { isShortId } from '../../cluster/state/containers/names.ts';
import { DNS_LABEL } from '../../config/domain.ts';
import { closestWord } from '../../config/user-input.ts';
import { shortList } from '../../lib/errors.ts';
import { splitName } from '../../services/catalog/name-grammar.ts';
import { areOnSeparateNetworks, claimsName, type NameScope, namedNetworksOf } from './name-scope.ts';

/** The most known names that a misspelt name is compared with. */
const CANDIDATES_MAX = 256;
const LISTED_SERVICES_MAX = 20;

/** What is known around a name that leads to no container. */
interface NameContext {
  /** The client and its application; undefined if no client is given. */
  readonly scope: NameScope | undefined;
  /** The containers on the client's networks; all containers if no client is given. */
  readonly neighbours: readonly Container[];
  readonly hosts: readonly string[];
  /** The containers that have the name, although none is known to be the one that the client means. */
  readonly holders: readonly Container[];
}

/** The conclusion for a name that means no container. A client in a Compose project is offered only that project's names. */
export function unknownName(name: string, context: NameContext): Conclusion {
  const { scope, neighbours, hosts } = context;
  if (name === 'host.docker.internal')
    return cause(
      'name-unresolved',
      `On Linux, a container knows ${name} only from its own configuration.`,
      `For a program of its host, give the service "extra_hosts: ['${name}:host-gateway']". For another container, use that one's name.`,
    );
  const apart = scope && heldOnOtherNetwork(name, scope.client, context.holders);
  if (apart) return apart;

  const isInProject = scope !== undefined && scope.members.length > 0;
  const candidates = isInProject ? scope.members.filter(({ removed }) => !removed) : neighbours;
  const sentences = [absenceText(name, context)];
  if (isInProject) sentences.push(servicesText(candidates));
  const conclude = (fix: string): Conclusion =>
    cause('name-unresolved', sentences.filter(Boolean).join(' '), fix);
  if (isInProject && claimsName(scope, name)) return conclude(missingServiceFix(name));

  const meant = nearestName(name, candidates, hosts);
  if (meant !== undefined) {
    sentences.push(`Did you mean ${meant}?`);
    return conclude('Correct the name.');
  }
  const known = [...new Set(candidates.map(usualName))].sort();
  if (!isInProject && known.length > 0) sentences.push(`There are ${list(known)}.`);
  const hint =
    context.holders.length > 0
      ? 'For a container of another application, "why" takes PROJECT/SERVICE or /CONTAINER.'
      : '"tsflannel ps" lists all.';
  return conclude(`Correct the name, or start the container. ${hint}`);
}

/**
 * The conclusion if a container of the client's project has the name, but is on other named networks; null otherwise.
 * It advises neither joining the networks, which could connect two applications, nor starting the service again, which
 * could duplicate a database.
 */
function heldOnOtherNetwork(
  name: string,
  client: Container,
  holders: readonly Container[],
): Conclusion | null {
  const holder = holders.find(
    (each) => each.project === client.project && !each.removed && areOnSeparateNetworks(client, each),
  );
  if (holder === undefined) return null;
  const owner =
    client.project === null ? 'another application' : `another deployment of project ${client.project}`;
  return cause(
    'name-unresolved',
    `For ${client.name} on network ${list(namedNetworksOf(client))}, the name "${name}" leads to no container. ` +
      `${holder.name} on ${holder.node.name} has that name, but is on network ${list(namedNetworksOf(holder))}, and may belong to ${owner}.`,
    `Check that both containers were given the intended networks. If so, the name is wrong, or the application of ${client.name} lacks its own "${name}".`,
  );
}

function absenceText(name: string, { scope, holders }: NameContext): string {
  if (scope === undefined || holders.length === 0) return `No container or host is named "${name}".`;
  const { client } = scope;
  if (client.project === null) return `For ${client.name}, the name "${name}" leads to no container.`;
  return `Project ${client.project} has no "${name}".`;
}

/** A sentence that lists the Compose services of one project's containers; empty if they have none. */
export function servicesText(containers: readonly Container[]): string {
  const services = [...new Set(containers.flatMap(({ service }) => service ?? []))].sort();
  if (services.length === 0) return '';
  return `Compose services of ${containers[0]?.project}: ${shortList(services, LISTED_SERVICES_MAX)}.`;
}

export function missingServiceFix(service: string): string {
  return `The project depends on its own ${service}. Start that service on the host where it belongs.`;
}

export function nearestName(
  name: string,
  containers: readonly Container[],
  hosts: readonly string[],
): string | undefined {
  const all = containers.flatMap((each) => [
    usualName(each),
    each.name,
    ...each.networks.flatMap(({ names }) => names),
  ]);
  const [label] = splitName(name);
  const candidates = [...new Set([...all, ...hosts])]
    .filter((each) => each !== name && !isShortId(each))
    .sort((a, b) => Math.abs(a.length - label.length) - Math.abs(b.length - label.length))
    .slice(0, CANDIDATES_MAX);
  // Also match the image name, such as "postgres", which users may write in place of the container's name.
  const byImage = containers.find(({ image }) => image?.replace(/.*\//, '').replace(/[:@].*/, '') === name);
  return closestWord(label, candidates) ?? closestWord(name, candidates) ?? (byImage && usualName(byImage));
}

/**
 * The conclusion for a container on the client's network that lacks a short name there; null if it has the
 * name.
 */
export function missingName(
  name: string,
  server: Container,
  { name: network, kind, names }: ContainerNetwork,
  client: Container,
): Conclusion | null {
  if (kind === 'local' || names.includes(name) || server.replicaOf === name) return null;
  if (names.length === 0)
    return cause(
      'name-unresolved',
      `${server.name} on ${server.node.name} is hidden from the DNS of other hosts.`,
      `Recreate it without the label ${DNS_LABEL}, and check that DNS is turned on for its host.`,
    );
  if (name.includes('.')) return null;
  const alternative = server.project === client.project ? `, or add the alias on ${network} too` : '';
  return cause(
    'name-unresolved',
    `${server.name} does not have the name ${name} on network ${network}. An alias counts only on its own network.`,
    `Use the name ${names[0]}${alternative}.`,
  );
}

/**
 * The conclusion for a sidecar, which has no name of its own. It advises the service name of `owner`, whose network the
 * sidecar uses, or the container name if another project among `all` has such a service too.
 */
export function namelessSidecar(sidecar: Container, owner: Container, all: readonly Container[]): Conclusion {
  const isAmbiguous = all.some(
    ({ project, service }) => service === owner.service && project !== owner.project,
  );
  const name = isAmbiguous ? owner.name : (owner.service ?? owner.name);
  return cause(
    'name-unresolved',
    `${sidecar.name} uses the network of ${owner.name} (network_mode), and has no name or address of its own.`,
    `Use the name ${name}.`,
  );
}

function usualName({ replicaOf, service, name }: Container): string {
  return replicaOf ?? service ?? name;
}
