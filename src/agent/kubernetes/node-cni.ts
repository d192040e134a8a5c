/** The CNI configuration of a Kubernetes node, and the plugins that it needs. */
import { existsSync, lstatSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { nodeDirectory } from '../../cluster/state/leases/node-record.ts';
import type { KubeSettings } from '../../config/kube-settings.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { CNI_FILE } from '../../runtime/cni/config.ts';
import { droppedSettings } from '../../runtime/cni/existing-network.ts';
import { type CniFile, readCniFile, readCniFolder } from '../../runtime/cni/host-files.ts';
import type { CniSettings } from '../../runtime/cni/kept-files.ts';

/** The link sorts before 10-flannel.conflist, which stays for the way back. `cbr0` is the name of flannel's network. */
export function nodeCniSettings(cniDir: string, runDir: string): CniSettings {
  return {
    path: join(cniDir, '09-tsflannel.conflist'),
    target: join(nodeDirectory(runDir), 'cni.conflist'),
    defaultName: 'cbr0',
  };
}

/**
 * Throws TsflannelError (exit 7) if the node's pods belong to a Raft cluster. After a boot, a pod may start before that
 * cluster's agent, and sees only its link, which has no target yet.
 */
export function requireNoRaftCni(root: string, cniDir: string): void {
  const path = join(cniDir, CNI_FILE);
  if (!lstatSync(join(root, path), { throwIfNoEntry: false })) return;
  throw TsflannelError.of(
    'raft-on-node',
    EXIT.conflict,
    `This node has ${path}, so its pods use a cluster from "tsflannel init" or "tsflannel join". Nothing was changed.`,
    'To keep that cluster, delete this DaemonSet without applying remove.yaml. To switch, drain the node, run "tsflannel leave" on it, and delete the file if it remains.',
  );
}

/** flannel's CNI configuration: the node's file, or else the ConfigMap's, which flannel would have copied to the node. */
export function readFlannelCni(root: string, { cniDir, netConfigPath }: KubeSettings): CniFile | null {
  // Like net-conf.json, this file is not below the node's root.
  const inConfigMap = readCniFile('', join(dirname(netConfigPath), 'cni-conf.json'));
  return [...readCniFolder(root, cniDir), inConfigMap].find(({ type }) => type === 'flannel') ?? null;
}

export function droppedSettingProblems(flannelCni: CniFile | null): readonly Problem[] {
  if (flannelCni?.network == null) return [];
  // Neither subnets nor MTU are compared: flannel's plugin also takes the subnet from the lease, and a lower MTU is kept.
  const settings = droppedSettings(flannelCni.network, [], 0);
  return settings.length === 0 ? [] : [problem('cni-settings-dropped', { path: flannelCni.path, settings })];
}

/** A folder that is not mounted is not checked. A plugin may be a link whose target only the node can see. */
export function pluginProblems(
  root: string,
  directory: string,
  plugins: readonly string[],
): readonly Problem[] {
  if (!existsSync(join(root, directory))) return [];
  const missing = plugins.filter(
    (plugin) => !lstatSync(join(root, directory, plugin), { throwIfNoEntry: false }),
  );
  return missing.length === 0 ? [] : [problem('cni-plugin-missing', { directory, plugins: missing })];
}
