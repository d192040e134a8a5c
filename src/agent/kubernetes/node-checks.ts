/** Checks what pods need from the node: CNI plugins, sysctls, and a bridge in the podCIDR. */

import type { Problem } from '../../api/status.ts';
import { type NetworkConfig, networksOf } from '../../config/network-config.ts';
import { PeriodicCheck } from '../../diagnose/periodic-check.ts';
import { reportTo } from '../../lib/logging/log.ts';
import type { HostNetwork } from '../network/host-network.ts';
import type { NodeResources } from './node-resources.ts';
import { hasReadOnlySysctls, sysctlProblems } from './node-sysctls.ts';
import { PodBridge } from './pod-bridge.ts';
import { wideNetworkProblems } from './wide-network.ts';

/** The interval of the checks. It matters only for the log, because `status` runs the checks itself. */
const INTERVAL_MS = 30_000;

export class NodeChecks extends PeriodicCheck {
  readonly #resources: NodeResources;
  readonly #network: HostNetwork;
  readonly #bridge: PodBridge;

  constructor(resources: NodeResources, network: HostNetwork) {
    const { log } = resources;
    const onError = reportTo(log, 'node-check-failed', "Cannot check the node's settings.");
    super({ log, intervalMs: INTERVAL_MS, retryMs: INTERVAL_MS, onError });
    this.#resources = resources;
    this.#network = network;
    this.#bridge = new PodBridge(resources, network);
  }

  /** Schedules a check if the pods' bridge needs a repair. Call it after each change of the host's network. */
  follow(): void {
    if (this.#bridge.needsRepair) this.wake();
  }

  protected async find(): Promise<readonly Problem[]> {
    const { system, config, nodeCni } = this.#resources;
    const { cni, dataPlane } = this.#network;
    const { firewallConfig } = dataPlane;
    const problems: Problem[] = [...(await wideNetworkProblems(this.#resources))];
    // Check again whether another installer's CNI configuration is gone: CniKeeper only watches its own file.
    if (dataPlane.ready && !cni.isPublished) await cni.flush();
    if (cni.isPublished) problems.push(...nodeCni.keptFileProblems(cni.plugins, networksOf(config)));
    else problems.push(...nodeCni.foreignFileProblems());
    problems.push(...(await this.#bridge.check()));
    if (firewallConfig !== null && (await hasReadOnlySysctls(system)))
      problems.push(...(await sysctlProblems(system.sysctls, firewallConfig, hasFallback(config))));
    return problems;
  }
}

/** Whether a peer can have both a direct path and a tunnel. */
function hasFallback({ Backend: backend, Encryption: encryption }: NetworkConfig): boolean {
  if (encryption === 'wireguard' || backend.Type === 'alloc') return false;
  if (backend.Type === 'vxlan') return backend.DirectRouting;
  return backend.Fallback === 'vxlan' || encryption === 'sites';
}
