/** The capabilities of this process. */
import { readFile } from 'node:fs/promises';

/** The bit number of CAP_NET_ADMIN in the CapEff mask of /proc/PID/status (linux/capability.h). */
const CAP_NET_ADMIN = 12n;

export async function hasNetworkAdmin(): Promise<boolean> {
  return hasCapability(await readFile('/proc/self/status', 'utf8'), CAP_NET_ADMIN);
}

/** Whether a process has a capability. `status` is the text of /proc/PID/status (proc(5)). Pure. */
export function hasCapability(status: string, bit: bigint): boolean {
  const mask = /^CapEff:\s*([0-9a-f]+)$/m.exec(status)?.[1];
  return mask !== undefined && ((BigInt(`0x${mask}`) >> bit) & 1n) === 1n;
}
