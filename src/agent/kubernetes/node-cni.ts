/** The CNI configuration of a Kubernetes node, and the plugins that it needs. */
import { existsSync, lstatSync } from 'node:fs';
import { join } from 'node:path';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { nodeDirectory } from '../../cluster/state/leases/node-record.ts';
import type { CniSettings } from '../../runtime/cni/kept-files.ts';

/** The link sorts before 10-flannel.conflist, which stays for the way back. `cbr0` is the name of flannel's network. */
export function nodeCniSettings(cniDir: string, runDir: string): CniSettings {
  return {
    path: join(cniDir, '09-tsflannel.conflist'),
    target: join(nodeDirectory(runDir), 'cni.conflist'),
    defaultName: 'cbr0',
  };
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
