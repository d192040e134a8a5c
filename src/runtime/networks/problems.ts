/**
 * Finds problems of the engine's networks that keep containers off the container network. Pure.
 */

import { inTermsOf, problem } from '../../api/problems/catalogue.ts';
import type { SplitProject } from '../../api/problems/docker.ts';
import type { Docker0Move } from '../../api/problems/docker0-move.ts';
import type { Problem } from '../../api/status.ts';
import { type LeaseSnapshot, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { type Cidr, cidrCovers, cidrsOverlap } from '../../lib/net/cidr.ts';
import type { EngineNetwork, EngineState, UnreadableObject } from '../engine/engine.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from '../names.ts';
import type { Runtime } from '../runtime.ts';
import { runtimeOf } from '../runtimes.ts';
import { harmfulOptions, isOpen, isolatesContainers } from './bridge-options.ts';
import { isManagedNetwork } from './managed-network.ts';
import { LABELS } from './network-driver.ts';

/** Advice on a local container, derived from the container lists of all hosts. */
export interface ProjectAdvice {
  /** Set if the container's Compose project also runs on another host, which cannot reach the project's containers here. */
  splitOf(container: string): SplitProject | null;
  /** The steps that put the container on a network of the cluster; null if it is not in the container lists yet. */
  stepsFor(container: string): string | null;
}

export interface ContainerNetwork {
  /** The container network of the cluster: one range for each address family. */
  readonly networks: readonly Cidr[];
  /** The subnet of this host: one for each address family. */
  readonly leases: readonly Cidr[];
  /** Earlier subnets of this host. Other hosts still reach the containers there. */
  readonly draining?: readonly Cidr[];
  /** Whether another runtime, such as Kubernetes, has this host's subnet. */
  readonly isLeaseTaken?: boolean;
  /** False with `--iptables-forward-rules=false`, where Docker's own rules decide. */
  readonly forwardRules?: boolean;
  /** Advice on Compose projects; left out if no agent supplies it. */
  readonly projects?: ProjectAdvice | undefined;
  /** How docker0 would get this host's subnet; left out if no agent supplies it. */
  readonly docker0Move?: Docker0Move;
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
    ...iccProblems(engine, wanted),
    ...outsideProblems(engine, wanted),
    ...overlapProblems(engine, wanted),
  ].map((found) => inTermsOf(runtime, found));
}

/**
 * Reports a runtime whose bridges are in another network namespace, so that its containers are unreachable; null
 * otherwise. That is assumed if it is rootless, or if this namespace lacks all of its bridges or one of
 * tsflannel's. One bridge that is present proves nothing, because another runtime may have a device of the same
 * name. With `name`, only that network counts as tsflannel's.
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

/** Reports that `icc=false` has no effect on docker0: the agent's rules accept the packets before Docker's rule sees them. */
function iccProblems(
  { networks }: EngineState,
  { leases, forwardRules }: ContainerNetwork,
): readonly Problem[] {
  const docker0 = networks.find(({ name }) => name === DEFAULT_BRIDGE);
  if (docker0 === undefined || forwardRules === false) return [];
  return isOnLease(docker0, leases) && isolatesContainers(docker0)
    ? [problem('docker-icc-overridden', {})]
    : [];
}

function unreadableObjects(objects: readonly UnreadableObject[]): Problem {
  return problem('docker-object-unreadable', {
    objects: objects.map(({ kind, name, reason }) => `${kind} ${name} (${reason})`),
  });
}

/**
 * Warns of containers on bridge networks that other hosts cannot reach. Many are private on purpose, or belong to a
 * project on one host, so a user-defined network is reported only if there is a further sign of a mistake.
 */
function outsideProblems(engine: EngineState, wanted: ContainerNetwork): readonly Problem[] {
  const { leases, draining = [], isLeaseTaken } = wanted;
  const bridges = engine.networks.filter(({ driver }) => driver === 'bridge');
  const routed = bridges.filter((network) => isOnLease(network, leases) || LABELS.network in network.labels);
  const inside = new Set(routed.flatMap(({ containers }) => containers));
  const outside = narrowed(bridges, (container) => !inside.has(container));
  const former = outside.filter((network) => isOnLease(network, draining));
  // Internal networks are not suggested as a replacement: moving there would cut containers off from the internet.
  const named = bridges
    .filter(({ labels, internal }) => LABELS.network in labels && !internal)
    .map(({ name }) => name)
    .sort();
  // The containers have no network of the cluster to move to.
  if (isLeaseTaken === true && named.length === 0 && former.length === 0) return [];

  const shared = bridges.find((network) => isOnLease(network, leases))?.name;
  const isUserDefined = ({ name }: EngineNetwork): boolean => name !== DEFAULT_BRIDGE;
  const docker0 = outside.filter((network) => !isUserDefined(network));
  const local = outside.filter((network) => isUserDefined(network) && !former.includes(network));
  const isClusterUsed = inside.size > 0 || former.length > 0;
  // live-restore matters only while docker0 could still get the subnet.
  const hasLiveRestore = engine.hasLiveRestore === true && shared === undefined && isLeaseTaken !== true;
  return [
    ...docker0.map((network) => docker0Problem(network, wanted, named, shared, hasLiveRestore)),
    ...formerSubnetProblems(former.filter(isUserDefined), leases, shared === NETWORK_NAME),
    ...localNetworkProblems(local, wanted, isClusterUsed, hasLiveRestore),
  ];
}

/** The warning for containers on a docker0 outside this host's subnet. `shared` is the network that has the subnet. */
function docker0Problem(
  docker0: EngineNetwork,
  { leases, draining = [], projects, docker0Move }: ContainerNetwork,
  named: readonly string[],
  shared: string | undefined,
  hasLiveRestore: boolean,
): Problem {
  const isDraining = isOnLease(docker0, draining);
  const needed = isDraining ? undefined : docker0.containers.find((one) => projects?.splitOf(one));
  const choices = shared === NETWORK_NAME ? [...named, shared] : named;
  return problem('docker0-outside-lease', {
    containers: docker0.containers,
    bridgeSubnets: docker0.subnets,
    subnets: leases,
    isDraining,
    move: docker0Move ?? null,
    hasLiveRestore,
    steps: needed === undefined ? null : (projects?.stepsFor(needed) ?? null),
    choices: isDraining || named.length === 0 ? [] : choices,
    // Docker does not start with docker0 on a subnet that another of its networks has.
    usableNetwork: shared === undefined || shared === DEFAULT_BRIDGE ? null : shared,
  });
}

function formerSubnetProblems(
  networks: readonly EngineNetwork[],
  subnets: readonly Cidr[],
  hasShared: boolean,
): readonly Problem[] {
  if (networks.length === 0) return [];
  const reason = { kind: 'former-subnet', hasShared } as const;
  return [problem('containers-outside-lease', { ...namesIn(networks), subnets, reason })];
}

/**
 * Warns of containers on networks that only this host reaches: once for each project that another host needs. If there
 * is no such project, warns once if no container of this host uses the cluster.
 */
function localNetworkProblems(
  networks: readonly EngineNetwork[],
  { leases: subnets, projects }: ContainerNetwork,
  isClusterUsed: boolean,
  hasLiveRestore: boolean,
): readonly Problem[] {
  const all = namesIn(networks);
  const needed = all.containers.flatMap((container) => {
    const split = projects?.splitOf(container);
    return split ? { container, ...split } : [];
  });
  if (needed.length > 0)
    return [...groupBy(needed, ({ project }) => project).values()].map((relatives) => {
      const [{ container, ...split }] = relatives;
      const theirs = narrowed(networks, (name) => relatives.some((one) => one.container === name));
      const reason = { kind: 'needed', ...split, steps: projects?.stepsFor(container) ?? null } as const;
      return problem('containers-outside-lease', { ...namesIn(theirs), subnets, reason });
    });
  const [container] = all.containers;
  if (isClusterUsed || container === undefined) return [];
  const steps = projects?.stepsFor(container) ?? null;
  const reason = { kind: 'cluster-unused', container, steps, hasLiveRestore } as const;
  return [problem('containers-outside-lease', { ...all, subnets, reason })];
}

/** The networks that have a chosen container, each reduced to its chosen containers. */
function narrowed(
  networks: readonly EngineNetwork[],
  isChosen: (container: string) => boolean,
): readonly EngineNetwork[] {
  return networks
    .map((network) => ({ ...network, containers: network.containers.filter(isChosen) }))
    .filter(({ containers }) => containers.length > 0);
}

function namesIn(networks: readonly EngineNetwork[]): Record<'containers' | 'networks', readonly string[]> {
  return {
    containers: [...new Set(networks.flatMap(({ containers }) => containers))].sort(),
    networks: networks.map(({ name }) => name).sort(),
  };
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
        hasLiveRestore: engine.hasLiveRestore === true,
      }),
    );
  const pools = (addressPools ?? runtimeOf(engine).addressPools).filter(overlaps);
  if (pools.length === 0) return problems;
  return [...problems, problem('docker-pool-overlap', { pools, networks: wanted.networks })];
}
