/** Checks on demand whether this host's bridges and container runtime match its subnet. */

import { existsSync } from 'node:fs';
import { problem } from '../../api/problems/catalogue.ts';
import type { Docker0Move } from '../../api/problems/docker0-move.ts';
import type { Problem } from '../../api/status.ts';
import { ownSubnets } from '../../cluster/state/leases/lease.ts';
import { BootFilters } from '../../dataplane/firewall/standby/boot-filters.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { bridgeRanges } from '../../lib/net/bridges.ts';
import { existingNetwork } from '../../runtime/cni/existing-network.ts';
import { readNamesInUse, readUsualCniFolders } from '../../runtime/cni/host-files.ts';
import { findSharedMacs, sharedMacProblem } from '../../runtime/containers/shared-macs.ts';
import { installedRuntime, isStartedBySystemd } from '../../runtime/engine/engine-socket.ts';
import { DEFAULT_DEVICE, DOCKER_BRIDGES } from '../../runtime/names.ts';
import {
  bridgeProblems,
  type HostBridges,
  isHeldByOtherRuntime,
} from '../../runtime/networks/bridge-problems.ts';
import {
  type BrokenBridge,
  brokenBridgeProblem,
  findBrokenBridges,
} from '../../runtime/networks/broken-bridges.ts';
import { containerNetwork, engineFailure, engineProblems } from '../../runtime/networks/problems.ts';
import { shadowedSubnets } from '../../runtime/networks/shadowed-ranges.ts';
import { docker0Move } from '../../runtime/startup/next-start.ts';
import { dataFiles } from '../membership/data-directory.ts';
import type { LocalParts } from './agent-parts.ts';
import { projectAdvice } from './applications/project-advice.ts';

export function hostBridgeProblems(agent: LocalParts): readonly Problem[] {
  const network = containerNetwork(agent.network.dataPlane.snapshot);
  if (network === null) return [];
  return [
    ...reassignedSubnets(agent),
    ...bridgeProblems(hostBridges(agent), network, agent.network.cni.use),
    ...brokenBridges(agent).map(brokenBridgeProblem),
  ];
}

export function brokenBridges({ network, extras: { engine } }: LocalParts): readonly BrokenBridge[] {
  const ranges = containerNetwork(network.dataPlane.snapshot);
  if (ranges === null) return [];
  const usesCni = network.cni.use !== 'none';
  return findBrokenBridges(network.watcher.interfaces, engine.state?.networks ?? [], ranges, usesCni);
}

function reassignedSubnets(agent: LocalParts): readonly Problem[] {
  const {
    network,
    extras: { engine },
  } = agent;
  const { snapshot } = network.dataPlane;
  if (snapshot === null) return [];
  const byBridge = groupBy(shadowedSubnets(network.watcher.interfaces, snapshot), ({ bridge }) => bridge);
  return [...byBridge].map(([bridge, shadowed]) =>
    problem('bridge-on-foreign-subnet', {
      bridge,
      ranges: shadowed.map(({ range }) => range),
      holder: network.nameOf(shadowed[0].holder),
      network: engine.state?.networks.find(({ device }) => device === bridge)?.name ?? null,
      hasLiveRestore: engine.state?.hasLiveRestore === true,
      ...(bridge === DEFAULT_DEVICE && { docker0: moveOfDocker0(agent) }),
    }),
  );
}

function moveOfDocker0({ network, extras }: LocalParts): Docker0Move {
  return docker0Move({
    next: extras.dockerStart?.next ?? null,
    subnets: ownSubnets(network.dataPlane.snapshot),
    interfaces: network.watcher.interfaces,
  });
}

/**
 * Reports pods whose CNI configuration `leave` has removed. A host that has never left a cluster is skipped, because
 * its runtime may read a CNI folder that the agent does not know.
 */
export function missingCniProblems(agent: LocalParts, dataDir: string): readonly Problem[] {
  const { system, dataPlane, cni } = agent.network;
  if (!existsSync(dataFiles(dataDir).formerSubnets) || cni.use !== 'none') return [];
  const subnets = ownSubnets(dataPlane.snapshot);
  if (!isHeldByOtherRuntime(hostBridges(agent), subnets)) return [];
  if (existingNetwork(readUsualCniFolders(system.root), subnets) !== null) return [];
  const [name] = readNamesInUse(system.root, subnets);
  return name === undefined ? [] : [problem('cni-config-missing', { name })];
}

export function hostBridges({ network: { watcher }, extras: { engine } }: LocalParts): HostBridges {
  return { interfaces: watcher.interfaces, engineNetworks: engine.state?.networks ?? [] };
}

/**
 * Whether Docker is stopped although it should serve this host's subnet. Being installed is not enough, because the
 * host may run pods or no containers at all.
 */
function isDockerStopped({ network, extras: { engine, dockerStart } }: LocalParts, dataDir: string): boolean {
  const { environment } = network.system;
  if (!engine.isCurrent || engine.runtime.startsOnDemand || !isStartedBySystemd(environment)) return false;
  if (dockerStart?.isOnOtherSocket) return false;

  const subnets = ownSubnets(network.dataPlane.snapshot);
  const bridges = bridgeRanges(network.watcher.interfaces, subnets);
  const hasSubnet = bridges.some(({ bridge }) => DOCKER_BRIDGES.includes(bridge));
  const getsSubnet = subnets.some((subnet) => subnet === dockerStart?.next?.bip?.subnet);
  // Also check the marker file of the network `tsflannel`: a Docker that has not started since the boot has no bridge.
  const hasNetwork = existsSync(dataFiles(dataDir).managedNetwork);
  return (hasSubnet || getsSubnet || hasNetwork) && installedRuntime(environment) !== null;
}

export function runtimeProblems(agent: LocalParts, dataDir: string): readonly Problem[] {
  const { state, failure } = agent.extras.engine;
  if (failure !== null) return [engineFailure(failure)];
  const network = containerNetwork(agent.network.dataPlane.snapshot);
  if (network === null) return [];
  if (state === null) return isDockerStopped(agent, dataDir) ? [problem('docker-not-running', {})] : [];
  const { environment, root } = agent.network.system;
  const isFilteredAtBoot = !isStartedBySystemd(environment) || new BootFilters(root).exists('ingress');
  const { services, lastLists } = agent.extras;
  const present = agent.extras.read('reports', ({ containers }) => containers.present());
  const wanted = {
    ...network,
    forwardRules: agent.network.options.iptablesForwardRules,
    isLeaseTaken: isHeldByOtherRuntime(hostBridges(agent), network.leases),
    docker0Move: moveOfDocker0(agent),
    projects:
      services && present && lastLists ? projectAdvice(services.catalog, present, lastLists) : undefined,
  };
  return [
    ...engineProblems(state, wanted, isFilteredAtBoot),
    ...findSharedMacs(agent.extras.engine.containers, state.networks).map(sharedMacProblem),
  ];
}
