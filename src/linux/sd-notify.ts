/**
 * Tells systemd (`Type=notify`) about the state of the agent: one datagram to the socket in NOTIFY_SOCKET, which is a
 * path or an abstract name. Node has no unix datagram sockets, so libc is called.
 */

export type NotifyState = 'READY=1' | 'STOPPING=1';

const AF_UNIX = 1;
const SOCK_DGRAM_CLOEXEC = 2 | 0o2000000;
const MSG_NOSIGNAL = 0x4000;
/** The size of sun_path in sockaddr_un. */
const PATH_BYTES_MAX = 108;

/**
 * Sends a state to systemd. Resolves to false outside systemd. Throws if NOTIFY_SOCKET is set and the socket cannot be
 * reached.
 */
export async function notifySystemd(
  state: NotifyState,
  socketName: string | undefined = process.env['NOTIFY_SOCKET'],
): Promise<boolean> {
  if (socketName === undefined || socketName === '') return false;
  const address = unixAddress(socketName);
  const libc = await import('./syscalls/libc.ts');
  const fail = (call: string): never => {
    throw new Error(`${call} for NOTIFY_SOCKET ${socketName} failed with errno ${libc.errno()}`);
  };
  const fd = libc.socket(AF_UNIX, SOCK_DGRAM_CLOEXEC, 0);
  if (fd < 0) return fail('socket');
  try {
    const message = Buffer.from(state);
    const sent = libc.sendto(fd, message, message.length, MSG_NOSIGNAL, address, address.length);
    if (sent !== message.length) return fail('sendto');
    return true;
  } finally {
    libc.close(fd);
  }
}

/** A sockaddr_un. `@name` stands for an abstract name, which begins with a zero byte and has none at its end. */
function unixAddress(name: string): Buffer {
  const path = name.startsWith('@') ? Buffer.from(`\0${name.slice(1)}`) : Buffer.from(`${name}\0`);
  if (path.length > PATH_BYTES_MAX) throw new Error(`NOTIFY_SOCKET is too long: ${name}`);
  return Buffer.concat([Buffer.from(new Uint16Array([AF_UNIX]).buffer), path]);
}
