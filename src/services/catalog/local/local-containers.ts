/** Turns what Docker reports about this host's containers into the catalog's local containers. Pure. */

import { isShortId, LABEL } from '../../../cluster/state/containers/names.ts';
import { cached } from '../../../lib/collections/immutable.ts';
import { type Cidr, cidrContains } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { EngineContainer } from '../../../runtime/containers/containers.ts';
import { isInitContainer, isTask } from '../../../runtime/containers/init-containers.ts';
import type { EngineNetwork } from '../../../runtime/engine/engine.ts';
import type { NetworkWithSlice } from '../container-networks.ts';
import { type Compose, composeOf, composePlaceOf, isOneOff } from './compose.ts';
import { namesOf } from './container-names.ts';
import { type EndpointKinds, endpointKinds } from './endpoint-kinds.ts';
import { identityOf } from './identities.ts';
import { labelMistakes, parseLabels } from './labels.ts';
import type { Attachment, Client, Listing, LocalContainer } from './local-container.ts';
import { mergePods } from './pods.ts';

export type Describer = (containers: readonly EngineContainer[]) => readonly LocalContainer[];

export function localContainers(
  containers: readonly EngineContainer[],
  networks: readonly EngineNetwork[],
  subnets: readonly Cidr[],
  namedNetworks: readonly NetworkWithSlice[] = [],
): readonly LocalContainer[] {
  return describer(endpointKinds(networks, subnets, namedNetworks))(containers);
}

/** Returns a function that converts containers to local containers, and caches the results for unchanged ones. */
export function describer(kinds: EndpointKinds): Describer {
  const describeAlone = cached((container: EngineContainer) => describe(container, container, kinds));
  return (containers) => {
    const byId = new Map(containers.map((container) => [container.id, container]));
    const described = containers.map((container) => {
      const owner = byId.get(container.networkOwner ?? '');
      return owner === undefined ? describeAlone(container) : describe(container, owner, kinds);
    });
    return mergePods(described);
  };
}

/** Describes one container. `owner` is the container whose network namespace it uses: itself, unless it is a sidecar. */
function describe(container: EngineContainer, owner: EngineContainer, kinds: EndpointKinds): LocalContainer {
  const { id, name, labels, details, state } = container;
  const compose = composeOf(labels);
  const composePlace = composePlaceOf(labels);
  const settings = parseLabels(labels);
  const names = namesOf(withOwnNames(container, owner), compose, kinds);

  const canBeReplica = !isOneOff(labels) && !isTask(labels);
  const serviceLabel = canBeReplica ? settings.service : null;
  const service = settings.isPublished ? usableService(serviceLabel, compose, names.attachments) : null;
  const isWithdrawn = service !== null && container.isStopping === true;
  const mounts = settings.hasVolumesPerHost ? [] : (details?.volumes ?? []);
  return {
    id,
    name,
    project: compose.project,
    ...(composePlace !== null && { composePlace }),
    ...(details?.isInPod && owner !== container && { pod: owner.id }),
    ...names,
    ...clientOf(container, owner, kinds),
    addresses: names.attachments.flatMap(({ addresses }) => addresses),
    isRunning: state !== 'stopped',
    ...(state === 'stopped' &&
      (container.summary?.isCreated || container.summary?.isRestarting) && { awaitsStart: true }),
    usesDockerDns: owner.endpoints.some(kinds.isUserDefined),
    serviceLabel,
    service,
    sharesService: settings.sharesService,
    prefersLocal: canBeReplica && settings.prefersLocal,
    labelMistakes: labelMistakes(labels),
    data: compose.service !== null && mounts.length > 0 ? { service: compose.service, mounts } : null,
    ...identityOf(container, compose, settings.allowFrom),
    sendsAs: identityOf(owner, composeOf(owner.labels), null).identity,
    publishesPorts: container.summary?.isExposed === true,
    ...(state !== 'stopped' && container.summary?.bindings && { bindings: container.summary.bindings }),
    isHealthy: state === 'running' && details?.isHealthy !== false && !isWithdrawn,
    isPublished: settings.isPublished,
    pid: details?.pid ?? 0,
    dnsOptions: details?.dnsOptions ?? [],
    dnsServers: owner.details?.dnsServers ?? [],
    dnsSearch: owner.details?.dnsSearch ?? [],
    listing: listingOf(container, owner, kinds),
  };
}

/** The container without the names and addresses that belong to its pod or, for an init container, to its service. */
function withOwnNames(container: EngineContainer, owner: EngineContainer): EngineContainer {
  const { details, labels } = container;
  // The addresses and aliases are the pod's.
  if (details?.isInPod) {
    const endpoints = owner.endpoints.map(({ network }) => ({
      network,
      addresses: [],
      aliases: [],
      links: [],
    }));
    return { ...container, endpoints };
  }
  if (!isInitContainer(labels)) return container;
  // Compose gives an init container the aliases and host name of its service. Drop them: it is not that service.
  const endpoints = container.endpoints.map((each) => ({ ...each, aliases: [] }));
  return { ...container, endpoints, details: details && { ...details, hostname: '' } };
}

function clientOf(
  { details }: EngineContainer,
  { endpoints }: EngineContainer,
  kinds: EndpointKinds,
): Omit<Client, 'project' | 'links'> {
  const onShared = endpoints.filter(kinds.isShared);
  const named = endpoints.map(kinds.namedNetworkOf);
  const networks = named.flatMap((network) => network?.id ?? []).sort();
  const isInCluster = onShared.length > 0 || networks.length > 0;
  const isDnsServer = details?.exposedPorts.includes('53/udp') === true;
  return {
    isOnNetwork: onShared.length > 0,
    networks,
    isInternal: networks.length > 0 && named.every((network) => network?.internal),
    hasDockerNames: onShared.some(kinds.isUserDefined),
    getsShortNames: isInCluster && !isDnsServer,
  };
}

function listingOf(container: EngineContainer, owner: EngineContainer, kinds: EndpointKinds): Listing {
  const addresses = new Map<string, Ip>();
  for (const endpoint of owner.endpoints) {
    const network = kinds.namedNetworkOf(endpoint);
    const address = network && endpoint.addresses.find((ip) => cidrContains(network.slice, ip));
    if (network && address) addresses.set(network.id, address);
  }
  return {
    isServing: container.state === 'running' && !container.isStopping && !owner.isStopping,
    isTask: isTask(container.labels),
    addresses,
    isSidecar: owner !== container,
    usesHostNetwork: owner.endpoints.some(kinds.isHost),
    health: container.summary?.health ?? null,
    labelPrefixes: container.labelPrefixes,
    details: container.details,
  };
}

/**
 * The service name in a label. Null if the name is invalid, if the container is on no named network, or if it already
 * has that name there, other than as its Compose service.
 */
function usableService(
  label: string | null,
  compose: Compose,
  attachments: readonly Attachment[],
): string | null {
  const name = label?.toLowerCase() ?? '';
  const named = attachments.filter(({ network }) => network !== undefined);
  if (!LABEL.test(name) || isShortId(name) || named.length === 0) return null;
  if (name === compose.service?.toLowerCase()) return name;
  return named.some(({ names }) => names.includes(name)) ? null : name;
}
