/**
 * Finds a flanneld that runs in the network namespace of this process, in a container or not: it would undo the
 * takeover from flannel.
 */
import { HostFiles } from './files.ts';

/** The process id of flanneld; null if none runs here. */
export async function runningFlanneld(files: HostFiles = new HostFiles()): Promise<number | null> {
  const own = await files.networkNamespace('self');
  for (const name of await files.names('proc')) {
    if (!/^\d+$/.test(name) || (await files.text(`proc/${name}/comm`)) !== 'flanneld\n') continue;
    if ((await files.networkNamespace(name)) === own) return Number(name);
  }
  return null;
}
