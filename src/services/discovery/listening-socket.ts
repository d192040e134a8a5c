/**
 * The socket `docker/NETWORK/docker.sock` in the run directory. Containers mount its directory, which is therefore never
 * replaced. Any user in such a container may connect, while `docker/` keeps out the users of the host.
 */
import { chmodSync, chownSync, existsSync, lstatSync, mkdirSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { getSystemErrorName } from 'node:util';
import { descriptorStore } from '../../linux/descriptor-store.ts';
import { AF_UNIX, unixAddress } from '../../linux/sd-notify.ts';
import * as libc from '../../linux/syscalls/libc.ts';

const SOCK_STREAM_CLOEXEC = 1 | 0o2000000;
const pathOf = (runDir: string, network: string): string => join(runDir, 'docker', network, 'docker.sock');

/** The descriptor of the previous agent's socket, in which connections have waited, or else of a new one. */
export function openSocket(runDir: string, network: string): number {
  const path = pathOf(runDir, network);
  const address = unixAddress(path);
  claimDirectory(dirname(dirname(path)), 0o700);
  claimDirectory(dirname(path), 0o755);
  const inherited = descriptorStore.take(`docker-${network}`, () => existsSync(path));
  if (inherited !== null) return inherited;
  // Docker creates a directory here if a container mounts the socket itself.
  rmSync(path, { force: true, recursive: true });
  const fd = libc.socket(AF_UNIX, SOCK_STREAM_CLOEXEC, 0);
  if (fd < 0 || libc.bind(fd, address, address.length) < 0) {
    const error = new Error(`${getSystemErrorName(-libc.errno())}: cannot bind ${path}`);
    libc.close(fd);
    throw error;
  }
  chmodSync(path, 0o666);
  descriptorStore.put(`docker-${network}`, fd);
  return fd;
}

export function removeSocket(runDir: string, network: string): void {
  descriptorStore.remove(`docker-${network}`);
  rmSync(pathOf(runDir, network), { force: true });
}

/** Docker may have created the directory for a mount, with another mode and, under userns-remap, another owner. */
function claimDirectory(path: string, mode: number): void {
  mkdirSync(path, { recursive: true, mode });
  const uid = process.geteuid?.() ?? 0;
  const found = lstatSync(path);
  if (!found.isDirectory()) throw new Error(`${path} is not a directory`);
  if (found.uid !== uid) chownSync(path, uid, -1);
  chmodSync(path, mode);
}
