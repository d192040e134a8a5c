/**
 * Finds problems of the engine's networks that keep containers off the container network. Pure.
 */

import { inTermsOf, problem } from '../../api/problems/catalogue.ts';
import type { NetworkChoice } from '../../api/problems/docker.ts';
import type { Problem } from '../../api/status.ts';
import { type LeaseSnapshot, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { groupBy } from '../../lib/group-by.ts';
import { type Cidr, cidrCovers, cidrsOverlap } from '../../lib/net/cidr.ts';
import type { EngineNetwork, EngineState, UnreadableObject } from '../engine/engine.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from '../names.ts';
import type { Runtime } from '../runtime.ts';
import { runtimeOf } from '../runtimes.ts';
import { harmfulOptions, isOpen } from './bridge-options.ts';
import { isManagedNetwork } from './managed-network.ts';
import { LABELS } from './network-driver.ts';

const SHARED: NetworkChoice = { named: [], isMatch: true };

export interface ContainerNetwork {
  /** The container network of the cluster: one range for each address family. */
  readonly networks: readonly Cidr[];
  /** The subnet of this host: one for each address family. */
  readonly leases: readonly Cidr[];
  /** Earlier subnets of this host. Other hosts still reach the containers there. */
  readonly draining?: readonly Cidr[];
  /** Whether another runtime, such as Kubernetes, has this host's subnet. */
  readonly isLeaseTaken?: boolean;
  /** The networks of the cluster on which the Compose project of a local container runs, on any host. */
  readonly projectNetworks?: (container: string) => readonly string[];
  /** Whether the Compose project of a local container also runs on another host. */
  readonly projectSpansHosts?: (container: string) => boolean;
}

/** The ranges that the engine's networks are compared with; null while this host has no lease. */
export function containerNetwork(snapshot: LeaseSnapshot<NetworkConfig> | null): ContainerNetwork | null {
  if (snapshot === null || snapshot.own === null) return null;
  const { config, own, draining = [] } = snapshot;
  const networks = [config.Network, config.IPv6Network].filter((network) => network !== undefined);
  return { networks, leases: subnetsOf(own), draining: draining.flatMap(subnetsOf) };
}

/** The engine's problems. `isFilteredAtBoot` is true if the boot filter is installed, or if systemd does not start Docker. */
export function engineProblems(
  engine: EngineState,
  wanted: ContainerNetwork,
  isFilteredAtBoot = true,
): readonly Problem[] {
  const { networks, version, stranded, unreadable, stuck } = engine;
  const runtime = runtimeOf(engine);
  const misplaced = placementProblem(engine);
  if (misplaced !== null) return [inTermsOf(runtime, misplaced)];
  const hasOpenNetwork = networks.some((network) => network.name === NETWORK_NAME && isOpen(network));
  return [
    ...(hasOpenNetwork && !isFilteredAtBoot
      ? [problem('docker-network-open-at-boot', { network: NETWORK_NAME })]
      : []),
    ...(isTooOld(version, runtime)
      ? [problem('docker-too-old', { version, oldest: runtime.oldest.join('.') })]
      : []),
    ...(stranded.length > 0
      ? [problem('docker-network-gone', { network: NETWORK_NAME, containers: stranded })]
      : []),
    ...(unreadable.length > 0 ? [unreadableObjects(unreadable)] : []),
    ...(stuck === undefined ? [] : [problem('container-stuck', { containers: stuck })]),
    ...networks.filter(isManagedNetwork).flatMap(optionProblems),
    ...outsideProblems(networks, wanted),
    ...overlapProblems(engine, wanted),
  ].map((found) => inTermsOf(runtime, found));
}

/**
 * The problem of an engine whose containers nothing outside it can reach, because its bridges are in another network
 * namespace; null for any other. A device of the same name may belong to another engine, so the absence of one of our own
 * bridges suffices. With `name`, only that network's does.
 */
export function placementProblem(
  { isRootless, networks }: Pick<EngineState, 'isRootless' | 'networks'>,
  name?: string,
): Problem | null {
  if (isRootless) return problem('docker-rootless', {});
  const bridges = networks.filter(({ device }) => device !== null);
  const missing = bridges.filter(({ isDeviceMissing }) => isDeviceMissing);
  const isOurs = (one: EngineNetwork): boolean =>
    (name ?? one.name) === one.name && (isManagedNetwork(one) || LABELS.network in one.labels);
  if (missing.length === 0 || (missing.length < bridges.length && !missing.some(isOurs))) return null;
  return problem('docker-bridges-missing', { devices: missing.flatMap(({ device }) => device ?? []).sort() });
}

/** The problem of an engine that runs but cannot be queried. */
export function engineFailure(reason: string): Problem {
  return problem('docker-unreadable', { reason });
}

/** Whether a network has the lease of this host, or a part of it. */
export function isOnLease({ subnets }: EngineNetwork, leases: readonly Cidr[]): boolean {
  return subnets.some((subnet) => leases.some((lease) => cidrCovers(lease, subnet)));
}

/** Whether a runtime is older than the oldest tested version. A version without numbers (a private build) is not. */
function isTooOld(version: string, { oldest }: Runtime): boolean {
  const [, major, minor] = /^(\d+)\.(\d+)/.exec(version) ?? [];
  return major !== undefined && (Number(major) - oldest[0] || Number(minor) - oldest[1]) < 0;
}

function optionProblems(network: EngineNetwork): readonly Problem[] {
  const options = harmfulOptions(network);
  return options.length === 0 ? [] : [problem('docker-network-options', { network: network.name, options })];
}

function unreadableObjects(objects: readonly UnreadableObject[]): Problem {
  return problem('docker-object-unreadable', {
    objects: objects.map(({ kind, name, reason }) => `${kind} ${name} (${reason})`),
  });
}

/**
 * Warns of containers that are on bridge networks, but neither on one that has the lease nor on a named network. It leaves
 * out those that are private on purpose, such as the database behind a web server that is on both kinds of network.
 */
function outsideProblems(
  networks: readonly EngineNetwork[],
  { leases, draining = [], isLeaseTaken, projectNetworks, projectSpansHosts }: ContainerNetwork,
): readonly Problem[] {
  const bridges = networks.filter(({ driver }) => driver === 'bridge');
  const isRouted = (network: EngineNetwork): boolean =>
    isOnLease(network, leases) || LABELS.network in network.labels;
  const inside = new Set(bridges.filter(isRouted).flatMap(({ containers }) => containers));
  const backEnds = new Set(
    bridges
      .filter(({ name, containers }) => name !== DEFAULT_BRIDGE && containers.some((one) => inside.has(one)))
      .flatMap(({ containers }) => containers),
  );
  const isMisplaced = (container: string, network: EngineNetwork): boolean => {
    if (inside.has(container)) return false;
    if (network.name === DEFAULT_BRIDGE || isOnLease(network, draining)) return true;
    if (!backEnds.has(container)) return true;
    return !network.internal && projectSpansHosts?.(container) === true;
  };
  const outside = bridges
    .map((network) => ({
      ...network,
      containers: network.containers.filter((one) => isMisplaced(one, network)),
    }))
    .filter(({ containers }) => containers.length > 0);
  const onLease = bridges.find((network) => isOnLease(network, leases));
  const byDefault = outside.filter(({ name }) => name === DEFAULT_BRIDGE);
  const others = outside.filter(({ name }) => name !== DEFAULT_BRIDGE);
  // An internal network in place of their own would cut containers off from the internet.
  const named = bridges
    .filter(({ labels, internal }) => LABELS.network in labels && !internal)
    .map(({ name }) => name)
    .sort();
  // The containers have no network of the cluster to move to.
  if (isLeaseTaken === true && named.length === 0 && !outside.some((one) => isOnLease(one, draining)))
    return [];
  const homesOf = (network: EngineNetwork): NetworkChoice => {
    if (isOnLease(network, draining)) return SHARED;
    const used = network.containers.flatMap((container) => projectNetworks?.(container) ?? []);
    return likelyNetworks(network.name, used, named, onLease?.name);
  };
  return [
    ...byDefault.map((docker0) =>
      problem('docker0-outside-lease', {
        containers: docker0.containers,
        bridgeSubnets: docker0.subnets,
        subnets: leases,
        isDraining: isOnLease(docker0, draining),
        ...homesOf(docker0),
        // Docker does not start with docker0 on a subnet that another of its networks has.
        usableNetwork: onLease === undefined || onLease.name === DEFAULT_BRIDGE ? null : onLease.name,
      }),
    ),
    ...[...groupBy(others, (network) => JSON.stringify(homesOf(network))).values()].map((alike) =>
      problem('containers-outside-lease', {
        containers: [...new Set(alike.flatMap(({ containers }) => containers))].sort(),
        networks: alike.map(({ name }) => name).sort(),
        subnets: leases,
        isDraining: alike.every((network) => isOnLease(network, draining)),
        hasShared: onLease?.name === NETWORK_NAME,
        ...homesOf(alike[0]),
      }),
    ),
  ];
}

/**
 * The networks that the containers of the network `local` may belong on. Their projects' other containers
 * are on the networks `used`.
 */
function likelyNetworks(
  local: string,
  used: readonly string[],
  named: readonly string[],
  shared?: string,
): NetworkChoice {
  const byUse = named.filter((name) => used.includes(name));
  if (byUse.length > 0) return { named: byUse, isMatch: true };
  if (named.length === 0 || used.includes(NETWORK_NAME)) return SHARED;
  // Compose calls a network PROJECT_KEY, unless it is declared as external.
  const byKey = named.filter((name) => local.endsWith(`_${name}`));
  const byProject = named.filter((name) => local.startsWith(`${name}_`));
  if (byKey.length + byProject.length > 0)
    return { named: [...new Set([...byKey, ...byProject])], isMatch: true };
  return { named: shared === NETWORK_NAME ? [...named, shared] : named, isMatch: false };
}

function overlapProblems(engine: EngineState, wanted: ContainerNetwork): readonly Problem[] {
  const { networks, addressPools } = engine;
  const overlaps = (subnet: Cidr): boolean =>
    wanted.networks.some((network) => cidrsOverlap(network, subnet));
  const own = [...wanted.leases, ...(wanted.draining ?? [])];
  const problems = networks
    .filter((network) => network.subnets.some(overlaps) && !isOnLease(network, own))
    .map(({ name, subnets }) =>
      problem('docker-network-overlap', {
        name,
        subnets,
        networks: wanted.networks,
        isDefault: name === DEFAULT_BRIDGE,
      }),
    );
  const pools = (addressPools ?? runtimeOf(engine).addressPools).filter(overlaps);
  if (pools.length === 0) return problems;
  return [...problems, problem('docker-pool-overlap', { pools, networks: wanted.networks })];
}
