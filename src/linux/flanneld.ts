/** Finds flanneld, or k3s with its built-in flannel, in the network namespace of this process, in a container or not. */
import { HostFiles } from './foreign-files.ts';

/** The process id of flanneld; null if none runs here. */
export function runningFlanneld(files: HostFiles = new HostFiles()): Promise<number | null> {
  return findProcess(/^flanneld\n$/, files);
}

/** The process id of a k3s server or agent; null if none runs here. */
export function runningK3s(files: HostFiles = new HostFiles()): Promise<number | null> {
  return findProcess(/^k3s(-server|-agent)?\n$/, files);
}

async function findProcess(command: RegExp, files: HostFiles): Promise<number | null> {
  const own = await files.networkNamespace('self');
  for (const name of await files.names('proc')) {
    if (!/^\d+$/.test(name) || !command.test((await files.text(`proc/${name}/comm`)) ?? '')) continue;
    if ((await files.networkNamespace(name)) === own) return Number(name);
  }
  return null;
}
