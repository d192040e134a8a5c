/** The capabilities of this process. */
import { existsSync, readFileSync } from 'node:fs';
import { readFile } from 'node:fs/promises';

/** The bit number of CAP_NET_ADMIN in the CapEff mask of /proc/PID/status (linux/capability.h). */
const CAP_NET_ADMIN = 12n;

export async function hasNetworkAdmin(): Promise<boolean> {
  return hasCapability(await readFile('/proc/self/status', 'utf8'), CAP_NET_ADMIN);
}

/** The advice for something that the kernel forbids only because of the user namespace. */
export const USER_NAMESPACE_ADVICE =
  'This host is an unprivileged container (LXC, or another user namespace), where the kernel forbids this. Use a virtual machine or a privileged container.';

/** Whether this process is in a user namespace. The initial one maps all user ids to themselves (user_namespaces(7)). */
export function isInUserNamespace(): boolean {
  const map = '/proc/self/uid_map';
  return existsSync(map) && !/^\s*0\s+0\s+4294967295\s*$/.test(readFileSync(map, 'utf8'));
}

/** Whether a process has a capability. `status` is the text of /proc/PID/status (proc(5)). Pure. */
export function hasCapability(status: string, bit: bigint): boolean {
  const mask = /^CapEff:\s*([0-9a-f]+)$/m.exec(status)?.[1];
  return mask !== undefined && ((BigInt(`0x${mask}`) >> bit) & 1n) === 1n;
}
