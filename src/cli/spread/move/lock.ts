/** Keeps two commands from working on one project's move at once. */
import { open } from 'node:fs/promises';
import { EXIT, TsflannelError } from '../../../lib/errors.ts';

const LOCK_EX = 2;
const LOCK_NB = 4;
const EWOULDBLOCK = 11;

/**
 * Locks the project's directory until the result is disposed or the process ends. Throws TsflannelError (exit 7) if
 * another command holds the lock. On a file system without locks, it locks nothing.
 */
export async function lockProject(directory: string): Promise<AsyncDisposable> {
  const { default: koffi } = await import('koffi');
  const flock = koffi.load('libc.so.6').func('int flock(int fd, int operation)');
  const handle = await open(directory, 'r');
  if (flock(handle.fd, LOCK_EX | LOCK_NB) === 0 || koffi.errno() !== EWOULDBLOCK) return handle;
  await handle.close();
  throw TsflannelError.of(
    'cannot-spread',
    EXIT.conflict,
    `Another "tsflannel spread" is moving data into ${directory}.`,
    'Wait until it has ended.',
  );
}
