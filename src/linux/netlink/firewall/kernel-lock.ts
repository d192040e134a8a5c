/**
 * A lock on the network namespace of the calling thread, for the one agent that may program it.
 *
 * The lock is an nflog group, to which no rule logs. A group can have only one reader in each network
 * namespace, whatever directories and mounts that reader sees. Reading it takes CAP_NET_ADMIN, so an
 * unprivileged user cannot hold it, unlike a port or an abstract socket. The kernel frees it when the process
 * ends, however that happens, and it is in no saved ruleset.
 */
import { NetlinkError } from '../errors.ts';
import { hasReader, PacketLog } from './packet-log.ts';

export const LOCK_GROUP = 6477;

/**
 * The lock, or why it was not taken. `held`: another socket has it. `unsupported`: the kernel has no nflog.
 */
export type KernelLock = { close(): void } | 'held' | 'unsupported';

export function lockKernel(): KernelLock {
  try {
    return new PacketLog(LOCK_GROUP, () => undefined, null);
  } catch (error) {
    if (!(error instanceof NetlinkError)) throw error;
    // Check for a reader, because the kernel returns the same error for a group in use and for a missing privilege.
    return isKernelLocked() ? 'held' : 'unsupported';
  }
}

export function isKernelLocked(): boolean {
  return hasReader(LOCK_GROUP);
}
