/**
 * Compares Docker's networks with the cluster's named networks, and says what to create and remove and what prevents it.
 * Only networks with this cluster's label are ever removed. Docker cannot change a network, and a stopped container refers
 * to its network by id, so a network with outdated settings is recreated only when no container uses it. Pure.
 */
import type { NetworkContainer } from '../../api/networks.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { isRemoved, type NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { type Cidr, cidrsOverlap } from '../../lib/net/cidr.ts';
import { ipFamily } from '../../lib/net/ip.ts';
import type { ListedContainer } from '../containers/containers.ts';
import { misplacedAddresses } from '../containers/fixed-addresses.ts';
import type { EngineInfo, EngineNetwork } from '../engine/engine.ts';
import { harmfulOptions, isOpen } from './bridge-options.ts';
import { type BridgeNetwork, LABELS, mustBeOpen } from './network-driver.ts';
import { placementProblem } from './problems.ts';

export interface WantedNetwork {
  readonly network: NamedNetwork;
  /**
   * This host's settings. `pending` until the firewall isolates the network, because containers must not use it before.
   * `impossible` if the range conflicts with something on this host or has no slice for it, or if the rules were refused.
   */
  readonly settings: { readonly slice: Cidr; readonly mtu: number } | 'pending' | 'impossible';
  /** Whether Docker's nftables backend is set to pass other hosts' traffic, so `nat-unprotected` is not needed. */
  readonly isAdmitted?: boolean;
}

export interface DockerContents extends Pick<EngineInfo, 'firewallBackend' | 'isRootless'> {
  readonly networks: readonly EngineNetwork[];
  /** All containers, stopped ones too. */
  readonly containers: readonly ListedContainer[];
}

export type NetworkStep =
  | { readonly action: 'create'; readonly spec: BridgeNetwork }
  | { readonly action: 'remove'; readonly existing: EngineNetwork };

/** The plan for one named network. */
export interface NetworkPlan {
  readonly id: string;
  readonly name: string;
  readonly state: 'ready' | 'pending' | 'failed' | 'removing' | 'removed';
  /** The next change; the plan is recomputed after it. */
  readonly step?: NetworkStep;
  readonly problems: readonly Problem[];
}

/** Plans each wanted network, and the removal of this cluster's Docker networks that the cluster no longer knows. */
export function planNetworks(
  clusterId: string,
  wanted: readonly WantedNetwork[],
  docker: DockerContents,
): readonly NetworkPlan[] {
  const known = new Set(wanted.map(({ network }) => network.id));
  const managed = managedNetworks(clusterId, docker.networks);
  const owners = { managed, foreign: docker.networks.filter((one) => !managed.includes(one)) };
  const orphans = managed.filter((one) => !known.has(namedIdOf(one)));
  return [
    // Even stopped containers block an orphan's removal, because the user has not asked for it: the cluster may have
    // lost the network when an older snapshot was restored.
    ...orphans.map((one) => ({
      id: namedIdOf(one),
      name: one.name,
      ...planRemoval(one, containersOn(one, docker)),
    })),
    ...wanted.map((one) => ({
      id: one.network.id,
      name: one.network.name,
      ...planNetwork(clusterId, one, docker, owners),
    })),
  ];
}

/** The Docker networks that were created for named networks of this cluster. */
export function managedNetworks(
  clusterId: string,
  networks: readonly EngineNetwork[],
): readonly EngineNetwork[] {
  return networks.filter(({ labels }) => labels[LABELS.cluster] === clusterId);
}

/** The id of the named network that a Docker network was created for; empty for any other Docker network. */
export function namedIdOf({ labels }: EngineNetwork): string {
  return labels[LABELS.network] ?? '';
}

/** The containers on a Docker network, stopped ones too, ordered by name. */
export function containersOn(
  { id, name }: EngineNetwork,
  docker: DockerContents,
): readonly NetworkContainer[] {
  return docker.containers
    .flatMap((container) =>
      container.endpoints
        .filter(({ network }) => network === id || network === name)
        .map(({ addresses }) => ({
          name: container.name,
          address: addresses.find((address) => ipFamily(address) === 4) ?? null,
          running: container.state !== 'stopped',
        })),
    )
    .sort((a, b) => (a.name < b.name ? -1 : 1));
}

type Verdict = Omit<NetworkPlan, 'id' | 'name'>;

function planNetwork(
  clusterId: string,
  { network, settings, isAdmitted = false }: WantedNetwork,
  docker: DockerContents,
  { managed, foreign }: Readonly<Record<'managed' | 'foreign', readonly EngineNetwork[]>>,
): Verdict {
  const existing = managed.find((one) => namedIdOf(one) === network.id);
  if (isRemoved(network)) {
    if (existing === undefined) return { state: 'removed', problems: [] };
    return planRemoval(
      existing,
      containersOn(existing, docker).filter(({ running }) => running),
    );
  }
  // `engineProblems` reports the reason.
  if (placementProblem(docker, network.name) !== null) return { state: 'failed', problems: [] };
  const { name, range } = network;
  if (foreign.some((one) => one.name === name))
    return { state: 'failed', problems: [problem('network-name-taken', { name })] };
  const overlaps = ({ subnets }: EngineNetwork): boolean => subnets.some((one) => cidrsOverlap(one, range));
  const overlapping = existing === undefined ? foreign.find(overlaps) : undefined;
  if (overlapping !== undefined) {
    const facts = { name, range, other: overlapping.name, subnets: overlapping.subnets };
    return { state: 'failed', problems: [problem('network-overlaps-docker', facts)] };
  }
  if (settings === 'pending') return { state: 'pending', problems: [] };
  if (settings === 'impossible') {
    // An unused network is removed, because the firewall no longer isolates it.
    const isUnused = existing !== undefined && containersOn(existing, docker).length === 0;
    return { state: 'failed', ...(isUnused && { step: { action: 'remove', existing } }), problems: [] };
  }
  const spec = { network, clusterId, ...settings };
  if (existing !== undefined) return planExisting(spec, existing, docker, isAdmitted);
  const predecessor = managed.find((one) => one.name === name || overlaps(one));
  if (predecessor === undefined) return { state: 'pending', step: { action: 'create', spec }, problems: [] };
  // An earlier network of this name or range has to go first. Its own plan reports the containers that prevent that.
  const isBlocked = containersOn(predecessor, docker).some(({ running }) => running);
  return { state: isBlocked ? 'failed' : 'pending', problems: [] };
}

function planRemoval(existing: EngineNetwork, users: readonly NetworkContainer[]): Verdict {
  if (users.length === 0) return { state: 'removing', step: { action: 'remove', existing }, problems: [] };
  const facts = { name: existing.name, containers: users.map(({ name }) => name) };
  return { state: 'removing', problems: [problem('network-removal-blocked', facts)] };
}

function planExisting(
  spec: BridgeNetwork,
  existing: EngineNetwork,
  docker: DockerContents,
  isAdmitted: boolean,
): Verdict {
  const { slice, mtu } = spec;
  const { name, labels } = existing;
  const users = containersOn(existing, docker);
  const containers = users.map((user) => user.name);
  const hasSlice = labels[LABELS.slice] === slice;
  const actualMtu = Number(labels[LABELS.mtu]);
  const needsOpen = mustBeOpen(spec.network, docker.firewallBackend);
  const isHarmed = harmfulOptions(existing).length > 0;
  if (users.length === 0 && (!hasSlice || actualMtu !== mtu || isOpen(existing) !== needsOpen || isHarmed))
    return { state: 'pending', step: { action: 'remove', existing }, problems: [] };
  if (!hasSlice)
    return { state: 'failed', problems: [problem('network-slice-changed', { name, slice, containers })] };
  if (needsOpen && !isOpen(existing) && !isAdmitted)
    return { state: 'failed', problems: [problem('network-backend-changed', { name, containers })] };
  if (isHarmed) {
    const facts = { name, options: harmfulOptions(existing), containers };
    return { state: 'failed', problems: [problem('network-options-harmful', facts)] };
  }
  if (spec.network.internal && docker.firewallBackend === 'nftables')
    return { state: 'failed', problems: [problem('network-internal-local', { name })] };
  const holders = new Map(
    users.flatMap((user) => (user.address === null ? [] : [[user.address, user.name]])),
  );
  const outside = misplacedAddresses(slice, [...holders.keys()]).map((fixed) => ({
    ...fixed,
    container: holders.get(fixed.address) ?? '',
  }));
  const stranded = strandedContainers(existing, docker);
  const problems = [
    actualMtu > mtu && problem('network-mtu-changed', { name, actual: actualMtu, wanted: mtu, containers }),
    outside.length > 0 && problem('container-outside-slice', { name, slice, outside }),
    stranded.length > 0 && problem('network-containers-stranded', { name, containers: stranded }),
  ];
  return { state: 'ready', problems: problems.filter((one) => one !== false) };
}

/** The stopped containers that were connected to an earlier Docker network of this name. */
function strandedContainers({ id, name }: EngineNetwork, docker: DockerContents): readonly string[] {
  return docker.containers
    .filter(({ state }) => state === 'stopped')
    .filter(({ endpoints }) => endpoints.some((one) => one.networkName === name && one.network !== id))
    .map((container) => container.name)
    .sort();
}
