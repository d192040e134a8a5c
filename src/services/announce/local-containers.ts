/** Turns what Docker reports about this host's containers into DNS names and clients. Pure. */
import { createHash } from 'node:crypto';
import { bridgeOf } from '../../cluster/state/named-network.ts';
import { ADDRESSES_MAX, DOTTED, isShortId, LABEL, type NamedContainer } from '../../cluster/state/names.ts';
import type { ServiceId } from '../../cluster/state/service-addresses.ts';
import { SERVICE_LABEL, VOLUME_LABEL } from '../../config/domain.ts';
import { NAMES_PER_CONTAINER_MAX } from '../../config/limits.ts';
import { type Cidr, cidrContains } from '../../lib/net/cidr.ts';
import { compareIp, type Ip } from '../../lib/net/ip.ts';
import {
  COMPOSE_PROJECT,
  type EngineContainer,
  type EngineEndpoint,
} from '../../runtime/containers/containers.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from '../../runtime/names.ts';
import { type Client, isInDomain } from '../dns/resolve/lookup.ts';
import type { NetworkWithSlice } from './container-networks.ts';

/** With the value `false`, this label keeps a container's names out of the cluster's DNS. */
const DNS_LABEL = 'io.tsflannel.dns';
const COMPOSE = 'com.docker.compose';
const SHORT_ID_LENGTH = 12;
/** Docker's networks without its embedded DNS server. */
const PLAIN_NETWORKS: readonly string[] = [DEFAULT_BRIDGE, 'host', 'none'];

/** A container on one network of the cluster. */
export interface Attachment {
  /** The id of a named network; left out for the shared network. */
  readonly network?: string;
  /** Its addresses there; none while it is stopped. */
  readonly addresses: readonly Ip[];
  /** Its names there that are valid DNS labels, its own name first. */
  readonly names: readonly string[];
  /** Its network aliases there that have a dot. */
  readonly aliases: readonly string[];
}

export interface LocalContainer extends Client {
  readonly id: string;
  readonly name: string;
  readonly isRunning: boolean;
  /** Whether its queries go through Docker's embedded DNS server, as on every user-defined network. */
  readonly usesDockerDns: boolean;
  readonly attachments: readonly Attachment[];
  /** Its own addresses on all networks of the cluster. */
  readonly addresses: readonly Ip[];
  /** The names that it has, or would have, on the shared network. */
  readonly names: readonly string[];
  /** Its names that are not valid DNS labels. */
  readonly invalidNames: readonly string[];
  /** The names that it shows to belong to its project: its aliases, and the Compose services that it depends on. */
  readonly projectNames: readonly string[];
  /** The value of its label `io.tsflannel.service`; null without one, and for a container of `compose run`. */
  readonly serviceLabel: string | null;
  /** The service of which it is a replica on its named networks; null unless that label can work. */
  readonly service: string | null;
  /** Its Compose service, if it writes to a named volume of this host, and no label says that each host should have its own. */
  readonly statefulService: string | null;
  readonly isHealthy: boolean;
  readonly isPublished: boolean;
  /** Its first process; 0 if that is unknown. */
  readonly pid: number;
  readonly dnsOptions: readonly string[];
  /** Set as foreign-networks.ts describes. */
  readonly foreign?: {
    /** Its addresses on foreign networks; none unless it is also on a network of the cluster. */
    readonly addresses: readonly Ip[];
    /** For each of those networks, the addresses of its containers by name. */
    readonly neighbours: readonly ReadonlyMap<string, readonly Ip[]>[];
  };
}

export function localContainers(
  containers: readonly EngineContainer[],
  networks: readonly EngineNetwork[],
  subnets: readonly Cidr[],
  namedNetworks: readonly NetworkWithSlice[] = [],
): readonly LocalContainer[] {
  const networkNames = new Map(networks.map(({ id, name }) => [id, name]));
  const networkOf = ({ network }: EngineEndpoint): string => networkNames.get(network) ?? network;
  const isInSubnets = (ip: Ip): boolean => subnets.some((subnet) => cidrContains(subnet, ip));
  const withOurSubnet = networks.filter((network) => network.subnets.some((one) => subnets.includes(one)));
  const ours = new Set([NETWORK_NAME, ...withOurSubnet.map(({ name }) => name)]);
  const isOurs = (endpoint: EngineEndpoint): boolean =>
    endpoint.addresses.length === 0 ? ours.has(networkOf(endpoint)) : endpoint.addresses.some(isInSubnets);
  const isUserDefined = (endpoint: EngineEndpoint): boolean => !PLAIN_NETWORKS.includes(networkOf(endpoint));
  const byBridge = new Map(namedNetworks.map((network) => [bridgeOf(network), network]));
  const byName = new Map(networks.map(({ name, device }) => [name, byBridge.get(device ?? '')]));
  const namedNetworkOf = (endpoint: EngineEndpoint): NetworkWithSlice | undefined =>
    byName.get(networkOf(endpoint));
  const byKey = new Map(
    containers.flatMap((each) => [each.id, each.name].map((key) => [key, each] as const)),
  );

  return containers.map((container) => {
    const { id, name, labels, details, state } = container;
    const { endpoints } = byKey.get(container.networkOwner ?? id) ?? container;
    const attached = container.endpoints.filter(isOurs);
    const named = attached.filter(isUserDefined);
    const { project, service, dependencies } = composeOf(labels);
    const aliases = [service, ...named.flatMap((endpoint) => endpoint.aliases)].filter(
      (each) => each !== null,
    );
    const shortId = id.slice(0, SHORT_ID_LENGTH);
    const implied = named.length > 0 ? [details?.hostname ?? '', shortId] : [];
    const claimed = [name, service ?? '', ...container.endpoints.flatMap((each) => each.aliases), ...implied];
    const isOnNetwork = endpoints.some(isOurs);
    const networkIds = endpoints.flatMap((endpoint) => namedNetworkOf(endpoint)?.id ?? []).sort();
    const onNamed = container.endpoints.filter((endpoint) => namedNetworkOf(endpoint) !== undefined);
    const names = toLabels([name, ...aliases.filter((alias) => alias !== shortId), ...implied]);
    const shared = {
      names,
      aliases: named.flatMap((endpoint) => dottedAliases(endpoint.aliases, container)),
      addresses: attached.flatMap(({ addresses }) => addresses.filter(isInSubnets)).sort(compareIp),
    };
    const attachments = [
      ...(attached.length > 0 ? [shared] : []),
      ...container.endpoints.flatMap((endpoint) => {
        const network = namedNetworkOf(endpoint);
        return network === undefined ? [] : attachmentTo(network, endpoint, container, service);
      }),
    ];
    // `--label-file` keeps the spaces at the end of a line.
    const setting = (key: string): string => labels[key]?.trim() ?? '';
    const isPublished = !/^(false|no|off|0)$/i.test(setting(DNS_LABEL));
    const serviceLabel = isOneOff(labels) ? null : setting(SERVICE_LABEL) || null;
    const replicaOf = isPublished ? usableService(serviceLabel, attachments) : null;
    const dotted = attachments.flatMap((each) => each.aliases);
    return {
      id,
      name,
      project,
      isRunning: state !== 'stopped',
      isOnNetwork,
      networks: networkIds,
      isInternal: networkIds.length > 0 && endpoints.every((endpoint) => namedNetworkOf(endpoint)?.internal),
      usesDockerDns: endpoints.some(isUserDefined),
      hasDockerNames: endpoints.filter(isOurs).some(isUserDefined),
      getsShortNames: (isOnNetwork || networkIds.length > 0) && !details?.exposedPorts.includes('53/udp'),
      links: new Map([...named, ...onNamed].flatMap((endpoint) => endpoint.links.flatMap(parseLink))),
      attachments,
      addresses: attachments.flatMap(({ addresses }) => addresses),
      names,
      invalidNames: [name, ...aliases, ...onNamed.flatMap((endpoint) => endpoint.aliases)].filter(
        (each) => !LABEL.test(each.toLowerCase()) && !dotted.includes(each.toLowerCase()),
      ),
      projectNames: toLabels([...claimed, ...dependencies]).filter((each) => isOwnable(project, each)),
      serviceLabel,
      service: replicaOf,
      statefulService: details?.volumes.length && setting(VOLUME_LABEL) !== 'per-host' ? service : null,
      isHealthy: state === 'running' && (details?.isHealthy ?? true) && !(replicaOf && container.isStopping),
      isPublished,
      pid: details?.pid ?? 0,
      dnsOptions: details?.dnsOptions ?? [],
    };
  });
}

/** Docker resolves a container's own names itself, so a service cannot have one of them. */
function usableService(label: string | null, attachments: readonly Attachment[]): string | null {
  const [name] = toLabels([label ?? '']);
  const named = attachments.filter(({ network }) => network !== undefined);
  if (name === undefined || isShortId(name) || named.length === 0) return null;
  return named.some(({ names }) => names.includes(name)) ? null : name;
}

/** The services of these containers, running or not. */
export function localServices(containers: readonly LocalContainer[]): readonly ServiceId[] {
  return containers.flatMap(({ service: name, attachments }) =>
    attachments.flatMap(({ network }) => (name === null || network === undefined ? [] : { network, name })),
  );
}

function attachmentTo(
  network: NetworkWithSlice,
  { addresses, aliases }: EngineEndpoint,
  container: EngineContainer,
  service: string | null,
): Attachment {
  const { id, name, details, endpoints } = container;
  const shortId = id.slice(0, SHORT_ID_LENGTH);
  // Compose makes the service an alias on its own networks. A network that was connected later does not get it.
  const isAlias = endpoints.some((endpoint) => endpoint.aliases.includes(service ?? ''));
  const chosen = [isAlias ? '' : (service ?? ''), ...aliases.filter((alias) => alias !== shortId)];
  return {
    network: network.id,
    addresses: addresses.filter((ip) => cidrContains(network.slice, ip)),
    names: toLabels([name, ...chosen, details?.hostname ?? '', shortId]),
    aliases: dottedAliases(aliases, container),
  };
}

/**
 * The aliases with a dot that a user has chosen. Compose adds the names of the container and its service to the aliases, and
 * Docker before 26 the short id and `--hostname`. Those are often named after a public site, which they must not hide.
 */
function dottedAliases(
  aliases: readonly string[],
  { id, name, labels, details }: EngineContainer,
): readonly string[] {
  const hostname = aliases.includes(id.slice(0, SHORT_ID_LENGTH)) ? details?.hostname : undefined;
  const implied = [hostname, name, labels[`${COMPOSE}.service`]];
  const chosen = aliases.filter((alias) => !implied.includes(alias)).map((alias) => alias.toLowerCase());
  return [...new Set(chosen)].filter((alias) => DOTTED.test(alias) && !isInDomain(alias));
}

/** The containers as the cluster records them, once for each network, in the order of their addresses. */
export function published(containers: readonly LocalContainer[]): readonly NamedContainer[] {
  return containers
    .filter((each) => each.isRunning && each.isPublished)
    .flatMap(({ attachments, project, isHealthy, service }) =>
      attachments.map((each) => ({ ...each, project, isHealthy, service })),
    )
    .flatMap(({ names, aliases, addresses: [first, ...others], network, project, isHealthy, service }) =>
      first === undefined || names.length === 0
        ? []
        : {
            names: names.slice(0, NAMES_PER_CONTAINER_MAX),
            ...(aliases.length > 0 && { aliases: aliases.slice(0, NAMES_PER_CONTAINER_MAX) }),
            addresses: [first, ...others].slice(0, ADDRESSES_MAX),
            project,
            ...(network !== undefined && { network }),
            ...(network !== undefined && service !== null && { service }),
            ...(!isHealthy && { healthy: false as const }),
          },
    )
    .sort(({ addresses: [a] }, { addresses: [b] }) => (a && b ? compareIp(a, b) : 0));
}

/** Whether a project should keep a name after its container is gone. No other project will get a name that was generated. */
export function isOwnable(project: string | null, name: string): boolean {
  return (
    project !== null &&
    !isShortId(name) &&
    !(name.startsWith(project) && /[-_](\d+|[0-9a-f]{12})$/.test(name))
  );
}

interface Compose {
  readonly project: string | null;
  /** Null for a container of `compose run`, which does not stand in for its service. */
  readonly service: string | null;
  readonly dependencies: readonly string[];
}

export function composeOf(labels: EngineContainer['labels']): Compose {
  const oneOff = labels[`${COMPOSE}.oneoff`];
  // An image that Compose has built passes its project and service on to the containers of a plain `docker run`.
  const isInherited = oneOff === undefined && labels[`${COMPOSE}.version`] !== undefined;
  if (isInherited) return { project: null, service: null, dependencies: [] };
  const project = labels[COMPOSE_PROJECT];
  return {
    project: project ? projectLabel(project) : null,
    service: isOneOff(labels) ? null : (labels[`${COMPOSE}.service`] ?? null),
    // The label reads "db:service_started:false,cache:service_healthy:true".
    dependencies: (labels[`${COMPOSE}.depends_on`] ?? '').split(',').map((each) => each.replace(/:.*/, '')),
  };
}

function isOneOff(labels: EngineContainer['labels']): boolean {
  return labels[`${COMPOSE}.oneoff`]?.toLowerCase() === 'true';
}

/** A project's name as a DNS label. Other names are shortened, and get a hash that keeps them apart. */
function projectLabel(project: string): string {
  const name = project.toLowerCase();
  if (LABEL.test(name)) return name;
  const hash = createHash('sha256').update(project).digest('hex').slice(0, 8);
  return `${name.replace(/[^a-z0-9]/g, '_').slice(0, 54)}-${hash}`;
}

/** Parses `name:alias`. */
function parseLink(link: string): readonly (readonly [alias: string, name: string])[] {
  const [name = '', alias = ''] = link.toLowerCase().split(':');
  return LABEL.test(name) && LABEL.test(alias) ? [[alias, name]] : [];
}

function toLabels(names: readonly string[]): readonly string[] {
  return [...new Set(names.map((name) => name.toLowerCase()))].filter((name) => LABEL.test(name));
}
