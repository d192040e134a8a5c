/**
 * Creates a Unix socket that only its owner can ever connect to. The mode is set before `bind`, and Linux copies it to
 * the file. A chmod after `listen` would leave the socket open for a moment, and a umask would affect all threads.
 */
import { fchmodSync } from 'node:fs';
import { getSystemErrorName } from 'node:util';
import * as libc from './libc.ts';
import { Socket } from './socket.ts';

const AF_UNIX = 1;
const SOCK_STREAM = 1;

/**
 * Binds a socket at `path` with mode 0600, and returns its descriptor, which the caller has to close. Throws
 * an error as `node:net` does.
 */
export function bindPrivateSocket(path: string): number {
  const socket = Socket.open(AF_UNIX, 0, SOCK_STREAM);
  if (socket === null) throw systemError('socket', path);

  try {
    fchmodSync(socket.fd, 0o600);
    const address = Buffer.concat([Buffer.from(Uint16Array.of(AF_UNIX).buffer), Buffer.from(`${path}\0`)]);
    if (libc.bind(socket.fd, address, address.length) < 0) throw systemError('bind', path);
    return socket.fd;
  } catch (error) {
    socket.close();
    throw error;
  }
}

function systemError(syscall: string, path: string): Error {
  const code = getSystemErrorName(-libc.errno());
  return Object.assign(new Error(`${syscall} ${code}: ${path}`), { code, syscall, path });
}
