/**
 * The socket `docker/NETWORK/docker.sock` in the run directory. Containers mount its directory, which is
 * therefore never replaced. Any user in such a container may connect, while `docker/` keeps out the users of
 * the host. The mount may be writable, so no link in that directory is ever followed.
 */
import {
  chmodSync,
  chownSync,
  closeSync,
  constants,
  fstatSync,
  lstatSync,
  mkdirSync,
  openSync,
  rmdirSync,
  unlinkSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import { getSystemErrorName } from 'node:util';
import { HostError } from '../../lib/errors.ts';
import * as libc from '../../linux/syscalls/libc.ts';
import { descriptorStore } from '../../linux/systemd/descriptor-store.ts';
import { AF_UNIX, unixAddress } from '../../linux/systemd/sd-notify.ts';

const SOCK_STREAM = 1;
const SOCK_CLOEXEC = 0o2000000;
const O_PATH = 0o10000000;

/**
 * Returns the descriptor of the listening socket. Reuses the previous agent's socket, on which connections may be
 * waiting, or else binds a new socket.
 */
export function openSocket(runDir: string, network: string): number {
  const path = pathOf(runDir, network);
  const directory = dirname(path);
  createDirectory(dirname(directory), 0o700);
  createDirectory(directory, 0o755);

  const inherited = descriptorStore.take(storedName(network), () => lstatSync(path).isSocket());
  if (inherited !== null) return inherited;

  removeEntry(path);
  const fd = bindSocket(path);
  descriptorStore.put(storedName(network), fd);
  return fd;
}

export function removeSocket(runDir: string, network: string): void {
  descriptorStore.remove(storedName(network));
  removeEntry(pathOf(runDir, network));
}

/**
 * A text that changes when the socket's file is replaced or gets another mode. Null if the file cannot be
 * found.
 */
export function socketIdentity(runDir: string, network: string): string | null {
  try {
    const { dev, ino, mode } = lstatSync(pathOf(runDir, network));
    return `${dev} ${ino} ${mode}`;
  } catch {
    return null;
  }
}

/** Makes this user the owner of a file, and sets its mode. Throws if it is of another kind, such as a link. */
export function claimFile(path: string, kind: 'directory' | 'socket', mode: number): void {
  const fd = openSync(path, O_PATH | constants.O_NOFOLLOW);
  try {
    const found = fstatSync(fd);
    const isOfKind = kind === 'socket' ? found.isSocket() : found.isDirectory();
    if (!isOfKind) throw new HostError(`${path} is not a ${kind}`);
    // Use the /proc path, which refers to the checked file even if `path` has been replaced since. fchmod is no
    // option, because it rejects O_PATH descriptors.
    const checked = `/proc/self/fd/${fd}`;
    const uid = process.geteuid?.() ?? 0;
    if (found.uid !== uid) chownSync(checked, uid, -1);
    chmodSync(checked, mode);
  } finally {
    closeSync(fd);
  }
}

function pathOf(runDir: string, network: string): string {
  return join(runDir, 'docker', network, 'docker.sock');
}

function storedName(network: string): string {
  return `docker-${network}`;
}

/**
 * Creates a directory, and sets its owner and mode. Docker may have created it for a mount, with another mode
 * and, under userns-remap, another owner.
 */
function createDirectory(path: string, mode: number): void {
  mkdirSync(path, { recursive: true, mode });
  claimFile(path, 'directory', mode);
}

function bindSocket(path: string): number {
  const address = unixAddress(path);
  const fd = libc.socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
  try {
    if (fd < 0 || libc.bind(fd, address, address.length) < 0) {
      throw new HostError(`${getSystemErrorName(-libc.errno())}: cannot bind ${path}`);
    }
    claimFile(path, 'socket', 0o666);
    return fd;
  } catch (error) {
    libc.close(fd);
    throw error;
  }
}

/**
 * Removes the file or empty directory at a path. Docker creates an empty directory in the socket's place if a
 * container mounts the socket itself. The removal is not recursive, because a container could redirect that
 * with a link.
 */
function removeEntry(path: string): void {
  const found = lstatSync(path, { throwIfNoEntry: false });
  if (found === undefined) return;
  if (found.isDirectory()) rmdirSync(path);
  else unlinkSync(path);
}
