/** Finds other programs in the network namespace of this process. */
import type { HostFiles } from '../foreign-files.ts';

/** The id of a process whose /proc/PID/comm matches; null if there is none. */
export async function findProcess(command: RegExp, files: HostFiles): Promise<number | null> {
  const own = await files.networkNamespace('self');
  for (const name of await files.names('proc')) {
    if (!/^\d+$/.test(name) || !command.test((await files.text(`proc/${name}/comm`)) ?? '')) continue;
    if ((await files.networkNamespace(name)) === own) return Number(name);
  }
  return null;
}
