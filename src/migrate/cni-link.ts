/** In 0.7.0 the agent's CNI configuration is a link into the run directory. The first write replaces it with a file. */
import { readlink, rm } from 'node:fs/promises';
import { join } from 'node:path';

interface CniPaths {
  /** The path of the configuration in the runtime's folder. */
  readonly path: string;
  readonly runDir: string;
}

/** Whether the configuration is that link, even if a boot has removed its target. */
export async function isFormerLink(root: string, paths: CniPaths): Promise<boolean> {
  return (await readlink(join(root, paths.path)).catch(() => null)) === formerTarget(root, paths);
}

export async function removeFormerTarget(root: string, paths: CniPaths): Promise<void> {
  await rm(formerTarget(root, paths), { force: true });
}

function formerTarget(root: string, { runDir }: CniPaths): string {
  return join(root, runDir, 'cni.conflist');
}
