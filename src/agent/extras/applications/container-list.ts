/** Describes a host's containers for `tsflannel ps`: from its runtime, or from the DNS names that it has announced. Pure. */
import {
  ADDRESSES_PER_NETWORK_MAX,
  type ContainerNetwork,
  DEPENDENCIES_MAX,
  NETWORKS_PER_CONTAINER_MAX,
} from '../../../api/applications.ts';
import { addressesOf } from '../../../api/connections.ts';
import { type HostContainer, REMOVED_MAX } from '../../../cluster/rpc/queries/reports.ts';
import { isShortId, LABEL, type NamedContainer } from '../../../cluster/state/containers/names.ts';
import { bridgeOf, isOpenToHosts, type NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import { NAMES_PER_CONTAINER_MAX } from '../../../config/limits.ts';
import { hasPolicy } from '../../../config/restrictions.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import type { Cidr } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import { COMPOSE_PROJECT, type EngineContainer } from '../../../runtime/containers/containers.ts';
import { misplacedAddresses } from '../../../runtime/containers/fixed-addresses.ts';
import { findSharedMacs, type SharedMac } from '../../../runtime/containers/shared-macs.ts';
import type { EngineInfo, EngineNetwork } from '../../../runtime/engine/engine.ts';
import { word } from '../../../runtime/engine/engine-fields.ts';
import { NETWORK_NAME } from '../../../runtime/names.ts';
import { LABELS } from '../../../runtime/networks/network-driver.ts';
import type { NetworkWithSlice } from '../../../services/catalog/container-networks.ts';
import { composeOf, isOneOff } from '../../../services/catalog/local/compose.ts';
import { localContainers } from '../../../services/catalog/local/local-containers.ts';
import { serviceInName } from '../../../services/catalog/name-grammar.ts';
import type { SecondCopy, SpreadProject } from '../../../services/data/misplaced.ts';
import { unplacedContainers } from '../../../services/data/missed-placement.ts';
import { placeholdersIn } from '../../../services/data/placeholder.ts';
import { asProjectBridge } from '../../../services/policy/egress/project-bridges.ts';

type NetworkSettings = Pick<NamedNetwork, 'id' | 'name' | 'internal' | 'egress' | 'hostAccess'>;

export interface HostRuntime {
  readonly containers: readonly EngineContainer[];
  readonly networks: readonly EngineNetwork[];
  /** This host's subnets of the shared network. */
  readonly subnets: readonly Cidr[];
  readonly named: readonly NetworkWithSlice[];
  readonly hasDns: boolean;
  readonly secondCopies?: readonly SecondCopy[] | undefined;
  readonly spreadProjects?: readonly SpreadProject[] | undefined;
  readonly firewallBackend?: EngineInfo['firewallBackend'] | undefined;
}

/** All containers of this host, stopped ones last. */
export function describeContainers(host: HostRuntime, describe = localContainers): readonly HostContainer[] {
  const { networks, subnets, named, hasDns } = host;
  const containers = host.containers.map(withoutFormerAddresses);
  const bridges = new Set(named.map(bridgeOf));
  const isOfCluster = (network: EngineNetwork): boolean =>
    network.name === NETWORK_NAME ||
    bridges.has(network.device ?? '') ||
    network.subnets.some((subnet) => subnets.includes(subnet));
  const ofCluster = new Set(networks.filter(isOfCluster).flatMap(({ id, name }) => [id, name]));
  const local = new Map(describe(containers, networks, subnets, named).map((one) => [one.id, one]));
  const policed = new Set(named.filter(hasPolicy).map(({ id }) => id));
  const byId = new Map(networks.map((network) => [network.id, network]));
  const misplaced = named.flatMap((network) => misplacedOn(network, host));
  const sharedMacs = findSharedMacs(containers, networks);
  const unplaced = new Map(
    unplacedContainers(containers, networks, host.spreadProjects ?? []).map((one) => [one.name, one]),
  );
  const movedProjects = placeholdersIn(containers).map(({ project }) => project);
  const described = containers.map((container): HostContainer => {
    const { id, name, labels, state, endpoints, summary } = container;
    const networkOwner = local.get(container.networkOwner ?? '')?.name;
    const { attachments = [], isPublished = false, service: replicaOf, sharesService } = local.get(id) ?? {};
    const { project, service, dependencies } = composeOf(labels);
    const dependsOn = dependencies.map((each) => each.toLowerCase()).filter((each) => LABEL.test(each));
    const hostname = container.details?.hostname.toLowerCase();
    const copy = host.secondCopies?.find((each) => each.project === project && each.service === service);
    const isPoliced = attachments.some(({ network }) => policed.has(network ?? ''));
    const allowFrom = isPoliced && local.get(id)?.identity.allowFrom;
    const clusterNetworks = attachments.map(({ network, addresses, names, aliases }) => ({
      ...networkOf(network, named),
      ...misplaced.find((each) => each.container === id && each.network === network)?.fields,
      ...macFields(sharedMacs, name, addresses),
      addresses: addresses.slice(0, ADDRESSES_PER_NETWORK_MAX),
      names: hasDns && isPublished ? [...names, ...aliases].slice(0, NAMES_PER_CONTAINER_MAX) : [],
    }));
    const localNetworks = endpoints
      .filter(({ network }) => !ofCluster.has(network))
      .map(({ network, networkName = network, addresses }): ContainerNetwork => {
        return {
          name: networkName,
          kind: 'local',
          ...limitsOf(byId.get(network), named),
          ...macFields(sharedMacs, name, addresses),
          addresses,
          names: [],
        };
      });
    // A project's first move leaves its other containers on their local networks until `spread` has run here.
    const isLeftBehind = attachments.length === 0 && movedProjects.includes(labels[COMPOSE_PROJECT] ?? '');
    return {
      name,
      id: id.slice(0, 12),
      image: summary?.image ?? null,
      project,
      service: service === null ? null : word(service),
      state: state === 'stopped' && summary?.isRestarting ? 'restarting' : state,
      health: state === 'running' ? (summary?.health ?? null) : null,
      exitCode: state === 'stopped' ? (summary?.exitCode ?? null) : null,
      ...summary?.ending,
      ...(summary?.startError && { startError: summary.startError }),
      ...(summary?.startedAt && { startedAt: summary.startedAt }),
      ...(isOneOff(labels) && { oneOff: true }),
      ...(dependsOn.length > 0 && { dependsOn: dependsOn.slice(0, DEPENDENCIES_MAX) }),
      ...(allowFrom && { allowFrom }),
      ...(replicaOf && { replicaOf }),
      ...(sharesService && { sharesService }),
      ...(copy && state !== 'stopped' && copyFields(copy)),
      ...((unplaced.has(name) || isLeftBehind) && { missesPlacement: true }),
      ...(unplaced.get(name)?.blockedBy && { onReservedNetwork: true }),
      ...(networkOwner && { networkOwner }),
      ...(hostname?.includes('.') && { hostname }),
      ...(container.isStopping && state !== 'stopped' && { stopping: true }),
      ...(host.firewallBackend === 'nftables' && { usesNftablesBackend: true }),
      networks: [...clusterNetworks, ...localNetworks].slice(0, NETWORKS_PER_CONTAINER_MAX),
      ports: summary?.ports ?? [],
    };
  });
  return described.sort((a, b) => Number(a.state === 'stopped') - Number(b.state === 'stopped'));
}

/**
 * Removes a stopped container's addresses. After a power cut, Docker still lists those of containers that it has not
 * restarted.
 */
function withoutFormerAddresses(container: EngineContainer): EngineContainer {
  if (container.state !== 'stopped') return container;
  return { ...container, endpoints: container.endpoints.map((each) => ({ ...each, addresses: [] })) };
}

/** Names another container with the same MAC, on the network where `container` has these addresses. */
function macFields(
  sharedMacs: readonly SharedMac[],
  container: string,
  addresses: readonly Ip[],
): Pick<ContainerNetwork, 'sameMacAs'> {
  const shared = sharedMacs.find(({ holders }) =>
    holders.some(({ name, address }) => name === container && addresses.includes(address)),
  );
  const other = shared?.holders.find(({ name }) => name !== container);
  return other === undefined ? {} : { sameMacAs: other.name };
}

function copyFields({
  isMisplaced,
  placedOn: [placedOn],
  alsoOn: [alsoOn],
}: SecondCopy): Pick<HostContainer, 'placedOn' | 'alsoOn'> {
  return { ...(isMisplaced && placedOn && { placedOn }), ...(alsoOn && { alsoOn }) };
}

function limitsOf(
  network: EngineNetwork | undefined,
  named: readonly NetworkWithSlice[],
): Pick<ContainerNetwork, 'internal' | 'limited'> {
  const project = network && asProjectBridge(network)?.project;
  const isLimited = named.some(
    ({ egress, egressProjects = [] }) =>
      egress === 'internet' && egressProjects.some((listed) => listed === project),
  );
  return { ...(network?.internal && { internal: true }), ...(isLimited && { limited: true }) };
}

interface Misplaced {
  /** The ids of the container and of the named network. */
  readonly container: string;
  readonly network: string;
  readonly fields: Pick<ContainerNetwork, 'outsideSlice'>;
}

function misplacedOn(named: NetworkWithSlice, { containers, networks }: HostRuntime): readonly Misplaced[] {
  // Skip a runtime network that still has this host's former slice (its part of the named network's range): no fixed
  // address would work there.
  const network = networks.find(
    ({ device, labels }) => device === bridgeOf(named) && labels[LABELS.slice] === named.slice,
  );
  const holders = new Map<Ip, string>();
  for (const { id, endpoints } of containers) {
    const addresses = endpoints.find((endpoint) => endpoint.network === network?.id)?.addresses ?? [];
    for (const address of addresses) holders.set(address, id);
  }
  return misplacedAddresses(named.slice, [...holders.keys()]).map((outsideSlice) => ({
    container: holders.get(outsideSlice.address) ?? '',
    network: named.id,
    fields: { outsideSlice },
  }));
}

/** Adds what the runtime has forgotten since the list `before`: the addresses that containers have lost, and removed containers. */
export function withHistory(
  present: readonly HostContainer[],
  before: readonly HostContainer[],
): readonly HostContainer[] {
  const former = new Map(before.map((one) => [one.name, one]));
  const withLost = (one: HostContainer): HostContainer => {
    const last = former.get(one.name) ?? one;
    const has = addressesOf(one);
    const had = addressesOf(last);
    const lost = [...(last.lastAddresses ?? []), ...had].filter((ip) => !has.includes(ip));
    return lost.length > 0 && has.every((ip) => had.includes(ip)) ? { ...one, lastAddresses: lost } : one;
  };
  const names = new Set(present.map(({ name }) => name));
  const removed = before
    .filter((one) => !names.has(one.name) && (one.lastAddresses ?? addressesOf(one)).length > 0)
    .map((one): HostContainer => {
      const networks = one.networks.map((network) => ({ ...network, addresses: [] }));
      // A container without an exit code was removed before its end was inspected, so `endedAt` is of an earlier run.
      const endedAt = ((one.removed || one.exitCode !== null) && one.endedAt) || new Date().toISOString();
      return { ...one, state: 'stopped', health: null, networks, endedAt, removed: true };
    });
  return [...present, ...removed.slice(0, REMOVED_MAX)].map(withLost);
}

/**
 * Reduces a container list to what a Raft learner may see: the containers on the cluster's networks, without
 * images, ports, local networks and history.
 */
export function forLearners(containers: readonly HostContainer[]): readonly HostContainer[] {
  return containers.flatMap((full) => {
    const { startedAt, startError, endedAt, restarts, outOfMemory, removed, ...container } = full;
    const networks = container.networks.filter(({ kind }) => kind !== 'local');
    return removed || networks.length === 0 ? [] : { ...container, image: null, ports: [], networks };
  });
}

/**
 * Rebuilds a host's running containers from the DNS names that it last announced. The Compose service is known only if
 * Compose generated the container's name.
 */
export function announcedContainers(
  announced: readonly NamedContainer[],
  named: readonly NetworkSettings[],
): readonly HostContainer[] {
  return [...groupBy(announced, ({ names }) => names[0] ?? '')].map(([name, records]) => {
    const [{ names, project = null, healthy }] = records;
    const service = serviceInName(project, name);
    const replicaOf = records.find((record) => record.service !== undefined)?.service;
    return {
      name,
      id: names.findLast(isShortId) ?? null,
      image: null,
      project,
      service: service !== null && names.includes(service) ? service : null,
      state: 'running',
      health: healthy === false ? 'unhealthy' : null,
      exitCode: null,
      ...(replicaOf && { replicaOf }),
      networks: records.map((record) => ({
        ...networkOf(record.network, named),
        addresses: record.addresses,
        names: [...record.names, ...(record.aliases ?? [])].slice(0, NAMES_PER_CONTAINER_MAX),
      })),
      ports: [],
    };
  });
}

function networkOf(
  id: string | undefined,
  named: readonly NetworkSettings[],
): Pick<ContainerNetwork, 'name' | 'kind' | 'internal' | 'limited' | 'openToHosts'> {
  if (id === undefined) return { name: NETWORK_NAME, kind: 'shared' };
  const network = named.find((each) => each.id === id);
  return {
    name: network?.name ?? id,
    kind: 'named',
    ...(network?.internal && { internal: true }),
    ...(network?.egress === 'internet' && { limited: true }),
    ...(network && isOpenToHosts(network) && { openToHosts: true }),
  };
}
