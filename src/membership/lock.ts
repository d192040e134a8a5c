/**
 * The lock on the data directory, so that only one agent uses it: flock(2) on the file `lock`. The kernel releases it when
 * the process ends, however that happens. LevelDB's own lock is not enough: it is a POSIX lock, which a process loses when
 * it opens the database a second time and fails.
 */
import { type FileHandle, mkdir, open } from 'node:fs/promises';
import { join } from 'node:path';
import koffi from 'koffi';
import { EXIT, refuse, TsflannelError } from '../errors.ts';

export const LOCK_FILE = 'lock';
const LOCK_EX = 2;
const LOCK_NB = 4;

export interface DirectoryLock extends AsyncDisposable {
  release(): Promise<void>;
}

/** Creates the directory (0700) if it is missing. Throws TsflannelError (exit 7) if another process holds the lock. */
export async function lockDirectory(dataDir: string): Promise<DirectoryLock> {
  await mkdir(dataDir, { recursive: true, mode: 0o700 });
  const file = await open(join(dataDir, LOCK_FILE), 'a', 0o600);
  const flock = koffi.load('libc.so.6').func('int flock(int fd, int operation)');
  if (flock(file.fd, LOCK_EX | LOCK_NB) !== 0) {
    await file.close();
    throw new TsflannelError(
      refuse(
        'directory-in-use',
        EXIT.conflict,
        `The data directory ${dataDir} is in use by another tsflannel process.`,
        'Stop that agent first ("systemctl stop tsflannel"), or give another --data-dir.',
      ),
    );
  }
  return lockOf(file);
}

function lockOf(file: FileHandle): DirectoryLock {
  let released: Promise<void> | undefined;
  const release = (): Promise<void> => (released ??= file.close());
  return { release, [Symbol.asyncDispose]: release };
}
