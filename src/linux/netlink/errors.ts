/** Errors of netlink with stable codes. This is the only place that turns errno numbers into names. */
import { constants } from 'node:os';
import { KernelError } from '../kernel.ts';

export class NetlinkError extends KernelError {
  override readonly name = 'NetlinkError';
}

const NAMES: ReadonlyMap<number, string> = new Map(
  Object.entries(constants.errno).map(([name, number]) => [number, name]),
);

/** An error for an errno, such as ENETUNREACH. `text` is the kernel's explanation, if it gives one. */
export function errnoError(errno: number, op: string, text: string | null = null): NetlinkError {
  return new NetlinkError(NAMES.get(errno) ?? `errno ${errno}`, op, text ?? 'the kernel refused');
}

/** An error for an answer that cannot be read: the kernel is newer, or this code has a bug. */
export function malformed(op: string, cause: unknown): NetlinkError {
  const why = cause instanceof Error ? cause.message : String(cause);
  return new NetlinkError('EBADMSG', op, `cannot parse the response: ${why}`, { cause });
}
