/** Compares the bridges of this host with its subnet when a report needs that. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import type { Problem } from '../../api/status.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import {
  bridgeProblems,
  type HostBridges,
  isHeldByOtherRuntime,
} from '../../runtime/networks/bridge-problems.ts';
import { containerNetwork } from '../../runtime/networks/problems.ts';
import { CNI_CONFIG_PATH } from '../../runtime/startup/cni.ts';
import type { RunningAgent } from '../operations/operation.ts';

export function hostBridgeProblems(agent: RunningAgent): readonly Problem[] {
  const network = containerNetwork(agent.dataPlane.snapshot);
  if (network === null) return [];
  return bridgeProblems(hostBridges(agent), network, existsSync(join(agent.system.root, CNI_CONFIG_PATH)));
}

/** Whether another runtime than Docker or Podman has this host's subnet. */
export function isLeaseTaken(agent: RunningAgent, leases: readonly Cidr[]): boolean {
  return isHeldByOtherRuntime(hostBridges(agent), leases);
}

function hostBridges({ watcher, engine }: RunningAgent): HostBridges {
  return { interfaces: watcher.interfaces, engineNetworks: engine.state?.networks ?? [] };
}
