/**
 * Tells systemd (`Type=notify`) about the state of the agent: one datagram to the socket in NOTIFY_SOCKET, which is a
 * path or an abstract name. Node has no unix datagram sockets, so libc is called.
 */

import { HostError } from '../../lib/errors.ts';
import * as libc from '../syscalls/libc.ts';

export const AF_UNIX = 1;
const SOCK_DGRAM_CLOEXEC = 2 | 0o2000000;
const MSG_DONTWAIT = 0x40;
const MSG_NOSIGNAL = 0x4000;
/** The size of sun_path in sockaddr_un. */
const PATH_BYTES_MAX = 108;

interface NotifyOptions {
  readonly passedFd?: number | undefined;
  /** False to fail instead of waiting while systemd's queue is full. */
  readonly waits?: boolean;
}

/**
 * Sends a message of sd_notify(3), with a copy of the descriptor `passedFd`. Returns false outside systemd, where
 * `socketName` is unset. Throws if the socket cannot be reached.
 */
export function notifySystemd(
  message: string,
  socketName: string | undefined,
  { passedFd, waits = true }: NotifyOptions = {},
): boolean {
  if (socketName === undefined || socketName === '') return false;
  const address = unixAddress(socketName);
  const fail = (call: string): never => {
    throw new HostError(`${call} for NOTIFY_SOCKET ${socketName} failed with errno ${libc.errno()}`);
  };
  const fd = libc.socket(AF_UNIX, SOCK_DGRAM_CLOEXEC, 0);
  if (fd < 0) return fail('socket');
  try {
    // A control message: its length in 64 bits, SOL_SOCKET, SCM_RIGHTS, the descriptor, and padding.
    const control = Buffer.from(
      new Int32Array(passedFd === undefined ? [] : [20, 0, 1, 1, passedFd, 0]).buffer,
    );
    const flags = waits ? MSG_NOSIGNAL : MSG_NOSIGNAL | MSG_DONTWAIT;
    return libc.sendmsg(fd, Buffer.from(message), flags, address, control) >= 0 || fail('sendmsg');
  } finally {
    libc.close(fd);
  }
}

/** A sockaddr_un. `@name` stands for an abstract name, which begins with a zero byte and has none at its end. */
export function unixAddress(name: string): Buffer {
  const path = name.startsWith('@') ? Buffer.from(`\0${name.slice(1)}`) : Buffer.from(`${name}\0`);
  if (path.length > PATH_BYTES_MAX) throw new HostError(`The socket path is too long: ${name}`);
  return Buffer.concat([Buffer.from(new Uint16Array([AF_UNIX]).buffer), path]);
}
