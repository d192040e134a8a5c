/**
 * Finds problems of the engine's networks that keep containers off the container network. All are warnings, because
 * containers on the lease work. Pure.
 */

import type { Problem } from '../api/status.ts';
import { type LeaseSnapshot, subnetsOf } from '../cluster/state/lease.ts';
import type { NetworkConfig } from '../config/network-config.ts';
import { shortList } from '../lib/errors.ts';
import { type Cidr, cidrCovers, cidrsOverlap, toCidr } from '../lib/net/cidr.ts';
import type { EngineNetwork, EngineState, UnreadableObject } from './engine.ts';
import { isOpen } from './managed-network.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from './names.ts';

interface ContainerNetwork {
  /** The container network of the cluster: one range for each address family. */
  readonly networks: readonly Cidr[];
  /** The subnet of this host: one for each address family. */
  readonly leases: readonly Cidr[];
  /** Earlier subnets of this host. Other hosts still reach the containers there. */
  readonly draining?: readonly Cidr[];
}

/** The ranges that the engine's networks are compared with; null while this host has no lease. */
export function containerNetwork(snapshot: LeaseSnapshot<NetworkConfig> | null): ContainerNetwork | null {
  if (snapshot === null || snapshot.own === null) return null;
  const { config, own, draining = [] } = snapshot;
  const networks = [config.Network, config.IPv6Network].filter((network) => network !== undefined);
  return { networks, leases: subnetsOf(own), draining: draining.flatMap(subnetsOf) };
}

/** The oldest engine that is tested. */
const OLDEST = [20, 10] as const;
/** The ranges from which an engine without `default-address-pools` takes the subnets of new networks. */
const BUILT_IN_POOLS: readonly Cidr[] = [
  '172.17.0.0/16',
  '172.18.0.0/16',
  '172.19.0.0/16',
  '172.20.0.0/14',
  '172.24.0.0/14',
  '172.28.0.0/14',
  '192.168.0.0/16',
].map(toCidr);
const NAMES_SHOWN_MAX = 5;

/** The engine's problems. `isFilteredAtBoot` is true if the boot guard is installed, or if systemd does not start Docker. */
export function engineProblems(
  engine: EngineState,
  wanted: ContainerNetwork,
  isFilteredAtBoot = true,
): readonly Problem[] {
  const { networks, version, stranded, unreadable } = engine;
  const hasOpenNetwork = networks.some((network) => network.name === NETWORK_NAME && isOpen(network));
  return [
    ...(hasOpenNetwork && !isFilteredAtBoot ? [OPEN_AT_BOOT] : []),
    ...(isTooOld(version) ? [tooOld(version)] : []),
    ...(stranded.length > 0 ? [networkGone(stranded)] : []),
    ...(unreadable.length > 0 ? [unreadableObjects(unreadable)] : []),
    ...outsideProblems(networks, wanted),
    ...overlapProblems(engine, wanted),
  ];
}

/** The problem of an engine that runs and cannot be asked. */
export function engineFailure(reason: string): Problem {
  return warning(
    'docker-unreadable',
    `The Docker engine of this host cannot be asked what it runs: ${reason}.`,
    'Look whether "docker info" works; the agent goes by what the kernel shows meanwhile.',
  );
}

/** Whether a network has the lease of this host, or a part of it. */
export function isOnLease({ subnets }: EngineNetwork, leases: readonly Cidr[]): boolean {
  return subnets.some((subnet) => leases.some((lease) => cidrCovers(lease, subnet)));
}

/** Whether Docker is older than the oldest tested version. A version without numbers (a private build) is not. */
function isTooOld(version: string): boolean {
  const [, major, minor] = /^(\d+)\.(\d+)/.exec(version) ?? [];
  return major !== undefined && (Number(major) - OLDEST[0] || Number(minor) - OLDEST[1]) < 0;
}

function tooOld(version: string): Problem {
  return warning(
    'docker-too-old',
    `Docker ${version} is older than ${OLDEST.join('.')}, the oldest that is tested.`,
    'Update Docker on this host.',
  );
}

const OPEN_AT_BOOT = warning(
  'docker-network-open-at-boot',
  `Docker lets anybody into its network ${NETWORK_NAME}. This agent keeps outsiders out, but nothing would after a boot without it.`,
  'Run "tsflannel docker-opts --apply" once more; it adds a guard that Docker\'s own unit loads.',
);

function networkGone(stranded: readonly string[]): Problem {
  return warning(
    'docker-network-gone',
    `Docker's network ${NETWORK_NAME} was removed, perhaps by "docker network prune", while containers of it were stopped. They do not start without it: ${shown(stranded)}.`,
    'Run "tsflannel docker-opts --apply", then make the containers anew ("docker compose up --force-recreate").',
  );
}

function unreadableObjects(objects: readonly UnreadableObject[]): Problem {
  return warning(
    'docker-object-unreadable',
    `Cannot read Docker's description of ${shown(objects.map(({ kind, name, reason }) => `${kind} ${name} (${reason})`))}. DNS names and checks may be missing for these; other containers and networks are not affected.`,
    'Look at them with "docker inspect NAME", and recreate them without the value that is named.',
  );
}

/** Warns of containers that are on bridge networks, but on none that has the lease. */
function outsideProblems(
  networks: readonly EngineNetwork[],
  { leases, draining = [] }: ContainerNetwork,
): readonly Problem[] {
  const bridges = networks.filter(({ driver }) => driver === 'bridge');
  const inside = new Set(
    bridges.filter((network) => isOnLease(network, leases)).flatMap(({ containers }) => containers),
  );
  const outside = bridges
    .map((network) => ({ ...network, containers: network.containers.filter((name) => !inside.has(name)) }))
    .filter(({ containers }) => containers.length > 0);
  const lease = leases.join(' and ');
  const onLease = bridges.find((network) => isOnLease(network, leases));
  const byDefault = outside.filter(({ name }) => name === DEFAULT_BRIDGE);
  const others = outside.filter(({ name }) => name !== DEFAULT_BRIDGE);
  return [
    ...byDefault.map((docker0) =>
      warning(
        'docker0-outside-lease',
        `${counted(docker0.containers)} on docker0 (${docker0.subnets.join(', ')}), not in this host's subnet ${lease}, so ${consequence([docker0], draining)}: ${shown(docker0.containers)}.`,
        // Docker does not start with docker0 on a subnet that another of its networks has.
        onLease !== undefined && onLease.name !== DEFAULT_BRIDGE
          ? `Run them with "docker run --network ${onLease.name}".`
          : 'Start Docker with the options of "tsflannel docker-opts", or run them on the network that "tsflannel docker-opts --apply" makes.',
      ),
    ),
    ...(others.length === 0 ? [] : [userNetworksProblem(others, lease, draining)]),
  ];
}

function userNetworksProblem(
  networks: readonly EngineNetwork[],
  lease: string,
  draining: readonly Cidr[],
): Problem {
  const containers = [...new Set(networks.flatMap((network) => network.containers))].sort();
  const where = shown(networks.map(({ name }) => name).sort());
  return warning(
    'containers-outside-lease',
    `${counted(containers)} on Docker networks of their own (${where}), not in this host's subnet ${lease}, so ${consequence(networks, draining)}: ${shown(containers)}.`,
    'Make the network with "tsflannel docker-opts --apply" and name it in compose.yaml: networks: {default: {name: tsflannel, external: true}}.',
  );
}

/** The part of a warning that states the consequence of containers being outside this host's current subnet. */
function consequence(networks: readonly EngineNetwork[], draining: readonly Cidr[]): string {
  return networks.every((network) => isOnLease(network, draining))
    ? 'its former subnet cannot be given back'
    : 'other hosts do not reach them';
}

function overlapProblems(
  { networks, addressPools }: EngineState,
  wanted: ContainerNetwork,
): readonly Problem[] {
  const overlaps = (subnet: Cidr): boolean =>
    wanted.networks.some((network) => cidrsOverlap(network, subnet));
  const whole = wanted.networks.join(' and ');
  const fix = 'Set "default-address-pools" in /etc/docker/daemon.json to ranges outside of it';
  const own = [...wanted.leases, ...(wanted.draining ?? [])];
  const problems = networks
    .filter((network) => network.subnets.some(overlaps) && !isOnLease(network, own))
    .map(({ name, subnets }) =>
      warning(
        'docker-network-overlap',
        `Docker network ${name} (${subnets.join(', ')}) lies in the container network ${whole}, so this host does not reach the hosts whose subnet it covers.`,
        name === DEFAULT_BRIDGE
          ? 'Start Docker with the options of "tsflannel docker-opts".'
          : `Remove it with "docker network rm ${name}". ${fix}, and it will not come back there.`,
      ),
    );
  const pools = (addressPools ?? BUILT_IN_POOLS).filter(overlaps);
  if (pools.length === 0) return problems;
  const text = `Docker takes the subnets of new networks from ${pools.join(', ')}, which overlaps the container network ${whole}.`;
  return [...problems, warning('docker-pool-overlap', text, `${fix} and restart Docker.`)];
}

function counted(containers: readonly string[]): string {
  return containers.length === 1 ? '1 container runs' : `${containers.length} containers run`;
}

function shown(names: readonly string[]): string {
  return shortList(names, NAMES_SHOWN_MAX);
}

function warning(code: string, text: string, fix: string): Problem {
  return { code, severity: 'warning', text, fix };
}
