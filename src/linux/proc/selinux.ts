/** Reads how SELinux treats this process. */
import { HostFiles } from '../foreign-files.ts';

/** The type of this process, such as `unconfined_service_t`. Null unless SELinux is enforcing. */
export async function readEnforcedDomain(files: HostFiles = new HostFiles()): Promise<string | null> {
  const mode = await files.text('sys/fs/selinux/enforce');
  if (mode?.trim() !== '1') return null;
  const context = await files.text('proc/self/attr/current');
  return /^\w+:\w+:(\w+)/.exec(context ?? '')?.[1] ?? null;
}
