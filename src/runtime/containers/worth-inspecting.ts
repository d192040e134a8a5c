/** Chooses the containers whose details matter to the container network. Pure. */
import { BRIDGE_PREFIX } from '../../cluster/state/networks/named-network.ts';
import type { EngineNetwork } from '../engine/engine.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from '../names.ts';
import { COMPOSE_PROJECT, type ListedContainer } from './containers.ts';

/** The most stopped containers to inspect for a failed start. Hosts that run jobs keep thousands of ended containers. */
const FAILED_STARTS_MAX = 64;
/** The exit codes that Docker gives a failed start. Older versions keep the code of a previous run that failed. */
const START_FAILURE_CODES: readonly number[] = [126, 127, 128];

/**
 * The ids of:
 * - all containers on named networks;
 * - the running containers on a network that may have this host's subnet;
 * - all containers of a Compose project that has a container on such a network;
 * - the running neighbours of the cluster's containers on other networks, whose aliases decide what a name means;
 * - the containers that share the network namespace of any of these;
 * - the containers whose start may have failed, because only their details have the error.
 */
export function worthInspecting(
  containers: readonly ListedContainer[],
  networks: readonly EngineNetwork[],
): ReadonlySet<string> {
  const named = keysOf(networks.filter(({ device }) => device?.startsWith(BRIDGE_PREFIX)));
  const shared = keysOf(networks.filter(({ name }) => name === NETWORK_NAME || name === DEFAULT_BRIDGE));
  const onShared = containers.filter((each) => isOn(shared, each));
  const projects = new Set(onShared.flatMap(({ labels }) => labels[COMPOSE_PROJECT] ?? []));
  const members = [...onShared, ...containers.filter((each) => isOn(named, each))];
  const ofMembers = new Set(members.flatMap(({ endpoints }) => endpoints.map(({ network }) => network)));

  const isWanted = (container: ListedContainer): boolean =>
    isOn(named, container) ||
    projects.has(container.labels[COMPOSE_PROJECT] ?? '') ||
    (container.state !== 'stopped' && isOn(ofMembers, container));
  const wanted = new Set(containers.filter(isWanted).map(({ id }) => id));
  for (const { id, networkOwner } of containers) {
    if (networkOwner !== null && wanted.has(networkOwner)) wanted.add(id);
  }
  for (const { id } of possiblyFailedStarts(containers)) wanted.add(id);
  return wanted;
}

/** The stopped containers whose start may have failed: the likeliest first, then the newest, as in Docker's list. */
function possiblyFailedStarts(containers: readonly ListedContainer[]): readonly ListedContainer[] {
  // A container that has never run has no exit code.
  const isLikely = ({ summary }: ListedContainer): boolean =>
    summary?.exitCode == null || START_FAILURE_CODES.includes(summary.exitCode);
  return containers
    .filter(({ state, summary }) => state === 'stopped' && summary?.exitCode !== 0 && !summary?.isRestarting)
    .sort((a, b) => Number(isLikely(b)) - Number(isLikely(a)))
    .slice(0, FAILED_STARTS_MAX);
}

/** The ids and names of networks, because an endpoint may refer to its network by either. */
function keysOf(networks: readonly EngineNetwork[]): ReadonlySet<string> {
  return new Set(networks.flatMap(({ id, name }) => [id, name]));
}

function isOn(networkKeys: ReadonlySet<string>, { endpoints }: ListedContainer): boolean {
  return endpoints.some(({ network }) => networkKeys.has(network));
}
