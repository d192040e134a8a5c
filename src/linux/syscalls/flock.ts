/** Exclusive locks by flock(2). The kernel releases one when its file is closed, or its process ends in any way. */
import type { FileHandle } from 'node:fs/promises';
import { constants } from 'node:os';
import { errno, flock } from './libc.ts';

const LOCK_EX = 2;
const LOCK_NB = 4;

/** Locks an open file or directory without waiting. `unavailable` means that its file system grants no locks. */
export function tryLock(file: FileHandle): 'locked' | 'busy' | 'unavailable' {
  if (flock(file.fd, LOCK_EX | LOCK_NB) === 0) return 'locked';
  return errno() === constants.errno.EWOULDBLOCK ? 'busy' : 'unavailable';
}
