/** Keeps the leases in node.json, so that an agent can start, repair routes and switch paths without the API server. */

import { isDeepStrictEqual } from 'node:util';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { NodeLeases, NodeRecord } from '../../cluster/state/leases/node-record.ts';
import type { KubeSettings } from '../../config/kube-settings.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { systemReason } from '../../lib/errors.ts';
import type { StateFile } from '../../lib/files/state-file.ts';
import { withPodRange } from './net-conf.ts';

export class NodeCache {
  readonly #file: StateFile<NodeRecord>;
  #record: NodeRecord;
  #problem: Problem | null = null;

  constructor(file: StateFile<NodeRecord>, record: NodeRecord) {
    this.#file = file;
    this.#record = record;
  }

  /** The newest leases, even if they could not be written. */
  get leases(): NodeLeases | null {
    return this.#record.leases;
  }

  get problem(): Problem | null {
    return this.#problem;
  }

  /** Writes the leases to node.json. Never rejects, because routes must follow the Nodes even if /run is full. */
  async store(leases: NodeLeases | null): Promise<void> {
    this.#record = { ...this.#record, leases, ...(leases?.keepsFlannelRules && { hasFlannelChains: true }) };
    try {
      await this.#file.update(this.#record);
      this.#problem = null;
    } catch (error) {
      this.#problem = problem('kube-cache-failed', { path: this.#file.path, reason: systemReason(error) });
      await this.#dropLeases().catch(() => undefined); // the problem already names the file
    }
  }

  /** Rewrites node.json without the outdated leases. That makes room for the rest of the record, which `down` needs. */
  async #dropLeases(): Promise<void> {
    await this.#file.write(null);
    await this.#file.write({ ...this.#record, leases: null });
  }
}

/** The leases of an earlier agent, unless the node's name or net-conf.json has changed since. */
export function reusableLeases(
  record: NodeRecord | null,
  name: string,
  config: NetworkConfig,
  settings: KubeSettings,
): NodeLeases | null {
  if (record?.name !== name || record.leases === null) return null;
  const { config: cached, own, publicIps, peers } = record.leases;
  if (!isDeepStrictEqual(cached, withPodRange(config, own.lease))) return null;
  return { config: cached, own, publicIps, peers, ...keptOfFlannel(settings) };
}

/** The options that keep flannel's MTU and firewall rules. Stored with the leases, for `doctor` and `down`. */
export function keptOfFlannel(
  settings: KubeSettings,
): Pick<NodeLeases, 'keepsFlannelMtu' | 'keepsFlannelRules'> {
  return {
    ...(settings.keepsFlannelCni && { keepsFlannelMtu: true }),
    ...(settings.keepsFlannelRules && { keepsFlannelRules: true }),
  };
}
