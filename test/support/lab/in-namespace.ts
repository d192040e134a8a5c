/**
 * Opens sockets in another network namespace: this thread enters it, opens them, and returns. A socket stays in the
 * namespace it was created in, so a test process can hold the kernels of several hosts at once.
 */
import { closeSync, openSync } from 'node:fs';
import { resolve } from 'node:path';
import koffi from 'koffi';

const setns: (fd: number, kind: number) => number = koffi.load(null).func('int setns(int fd, int kind)');
const CLONE_NEWNET = 0x4000_0000;

/**
 * `netns` is a name for `ip netns`, or an absolute path. `open` must be synchronous: any other code that ran
 * meanwhile would be in the wrong namespace.
 */
export function inNamespace<T>(netns: string, open: () => T): T {
  const leave = enterNamespace(resolve('/run/netns', netns));
  try {
    return open();
  } finally {
    leave();
  }
}

/** Moves this thread into the network namespace at `path`, until the result is called. */
export function enterNamespace(path: string): () => void {
  const there = openSync(path, 'r');
  const home = openSync('/proc/thread-self/ns/net', 'r');
  enter(there);
  return () => enter(home);
}

function enter(fd: number): void {
  const errno = setns(fd, CLONE_NEWNET) === 0 ? null : koffi.errno();
  closeSync(fd);
  if (errno !== null) throw new Error(`setns failed with errno ${errno}`);
}
