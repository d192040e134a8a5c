/** The DNS names of a local container on each network of the cluster, as Docker would resolve them. Pure. */
import { DOTTED, LABEL } from '../../../cluster/state/containers/names.ts';
import { cidrContains } from '../../../lib/net/cidr.ts';
import { compareIp } from '../../../lib/net/ip.ts';
import type { EngineContainer, EngineEndpoint } from '../../../runtime/containers/containers.ts';
import type { NetworkWithSlice } from '../container-networks.ts';
import { isInDomain } from '../name-grammar.ts';
import { COMPOSE_SERVICE, type Compose, isOwnable } from './compose.ts';
import type { EndpointKinds } from './endpoint-kinds.ts';
import type { Attachment, LocalContainer } from './local-container.ts';

const SHORT_ID_LENGTH = 12;

type Names = Pick<LocalContainer, 'attachments' | 'names' | 'invalidNames' | 'projectNames' | 'links'>;

export function namesOf(container: EngineContainer, compose: Compose, kinds: EndpointKinds): Names {
  const { name, endpoints, details } = container;
  const service = compose.service === null ? [] : [compose.service];
  const onShared = endpoints.filter(kinds.isShared);
  // On docker0, Docker knows no aliases, host names or ids.
  const withDockerNames = onShared.filter(kinds.isUserDefined);
  const implied = withDockerNames.length > 0 ? [details?.hostname ?? '', shortIdOf(container)] : [];
  const aliases = withDockerNames.flatMap((endpoint) => aliasesOf(endpoint, container));
  const shared: Attachment = {
    names: toLabels([name, ...service, ...aliases, ...implied]),
    aliases: toDotted(withDockerNames.flatMap((endpoint) => chosenAliases(endpoint, container))),
    addresses: onShared.flatMap(({ addresses }) => addresses.filter(kinds.isInSubnets)).sort(compareIp),
  };

  const attachments = onShared.length > 0 ? [shared] : [];
  const resolving = [...withDockerNames];
  for (const endpoint of endpoints) {
    const network = kinds.namedNetworkOf(endpoint);
    if (network === undefined) continue;
    attachments.push(attachmentTo(network, endpoint, container, service));
    resolving.push(endpoint);
  }

  const dotted = attachments.flatMap((each) => each.aliases);
  const isValid = (each: string): boolean => LABEL.test(each) || dotted.includes(each);
  const expected = [name, ...service, ...resolving.flatMap((each) => each.aliases)];
  const claimed = [name, ...service, ...endpoints.flatMap((each) => each.aliases), ...implied];
  return {
    attachments,
    names: shared.names,
    invalidNames: expected.filter((each) => !isValid(each.toLowerCase())),
    projectNames: toLabels([...claimed, ...compose.dependencies]).filter((each) =>
      isOwnable(compose.project, each),
    ),
    links: new Map(resolving.flatMap(({ links }) => links.flatMap(parseLink))),
  };
}

function attachmentTo(
  network: NetworkWithSlice,
  endpoint: EngineEndpoint,
  container: EngineContainer,
  service: readonly string[],
): Attachment {
  const { name, details, endpoints } = container;
  // Compose adds the service name as an alias on its own networks, but not on one that is connected later. So the
  // name is implied only if no endpoint has it as an alias.
  const impliedService = service.filter((each) => !endpoints.some(({ aliases }) => aliases.includes(each)));
  const names = [name, ...impliedService, ...aliasesOf(endpoint, container)];
  const serviceAlias = service.filter((each) => names.includes(each));
  return {
    network: network.id,
    addresses: endpoint.addresses.filter((ip) => cidrContains(network.slice, ip)),
    ...(endpoint.mac && { mac: endpoint.mac }),
    names: toLabels([...names, details?.hostname ?? '', shortIdOf(container)]),
    aliases: toDotted([name, ...serviceAlias, ...chosenAliases(endpoint, container)]),
  };
}

/** An endpoint's aliases without the container's short id, which Docker before 26 lists among them. */
function aliasesOf({ aliases }: EngineEndpoint, container: EngineContainer): readonly string[] {
  return aliases.filter((alias) => alias !== shortIdOf(container));
}

/**
 * The aliases that a user has chosen. Leaves out the names of the container and its service, which Compose adds, and
 * `--hostname`, which Docker before 26 adds. These often equal a public site's name, and must not hide that site from
 * other applications.
 */
function chosenAliases({ aliases }: EngineEndpoint, container: EngineContainer): readonly string[] {
  const isOlderDocker = aliases.includes(shortIdOf(container));
  const hostname = isOlderDocker ? container.details?.hostname : undefined;
  const implied = [hostname, container.name, container.labels[COMPOSE_SERVICE]];
  return aliases.filter((alias) => !implied.includes(alias));
}

function shortIdOf({ id }: EngineContainer): string {
  return id.slice(0, SHORT_ID_LENGTH);
}

/** Parses `name:alias`. */
function parseLink(link: string): readonly (readonly [alias: string, name: string])[] {
  const [name = '', alias = ''] = link.toLowerCase().split(':');
  const isResolvable = LABEL.test(name) || DOTTED.test(name);
  return isResolvable && LABEL.test(alias) ? [[alias, name]] : [];
}

function toLabels(names: readonly string[]): readonly string[] {
  return distinctLowerCase(names).filter((name) => LABEL.test(name));
}

function toDotted(names: readonly string[]): readonly string[] {
  return distinctLowerCase(names).filter((name) => DOTTED.test(name) && !isInDomain(name));
}

function distinctLowerCase(names: readonly string[]): readonly string[] {
  return [...new Set(names.map((name) => name.toLowerCase()))];
}
