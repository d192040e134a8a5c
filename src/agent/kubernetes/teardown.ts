/** `down` on a Kubernetes node, for going back to flannel and for removal. It needs no API server, and leaves the Node as it is. */

import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import {
  isKubernetesNode,
  type NodeRecord,
  nodeDirectory,
  nodeRecordFile,
} from '../../cluster/state/leases/node-record.ts';
import { removeFlannelRules } from '../../dataplane/firewall/drivers/flannel-leftovers.ts';
import { LINUX, type System } from '../../linux/system.ts';
import { CNI_DIRECTORY } from '../../runtime/cni/config.ts';
import { removeKeptFile } from '../../runtime/cni/kept-file.ts';
import type { TeardownOptions, TeardownResult } from '../control/local-api.ts';
import { dataFiles } from '../membership/data-directory.ts';
import { teardown } from '../operations/teardown/down.ts';
import { nodeCniSettings } from './node-cni.ts';

/** Cleans up a Raft member or a Kubernetes node. After a reboot, only its CNI configuration identifies a node. */
export async function teardownHostOrNode(
  options: TeardownOptions,
  system: System = LINUX,
): Promise<TeardownResult> {
  const { runDir } = options;
  const record = await nodeRecordFile(runDir).read();
  const result =
    record === null ? await teardown(options, system) : await teardownNode(options, system, record);
  const files = await removeKeptFile(system.root, nodeCniSettings(record?.cniDir ?? CNI_DIRECTORY, runDir));
  // node.json is deleted last, so that an interrupted `down` can be repeated.
  if (isKubernetesNode(runDir)) await rm(nodeDirectory(runDir), { recursive: true });
  return { removed: [...result.removed, ...files], stays: result.stays };
}

async function teardownNode(
  options: TeardownOptions,
  system: System,
  { nodeId, hasFlannelChains }: NodeRecord,
): Promise<TeardownResult> {
  const dataDir = nodeDirectory(options.runDir);
  const files = dataFiles(dataDir);
  // Without a saved copy of subnet.env, no agent has written that file, so it is still flannel's. Delete the stored
  // options, or `teardown` would remove the file.
  if (!existsSync(files.subnetFileCopy)) await rm(files.options, { force: true });
  const { removed, stays } = await teardown(
    { ...options, dataDir, purge: false, hasLeft: options.purge },
    system,
    nodeId,
  );
  const hadChains = hasFlannelChains && (await removeFlannelRules(system.exec, system.firewallRules));
  return { removed: hadChains ? [...removed, "flannel's chains"] : removed, stays };
}
