/**
 * A file system that accepts a limited number of changes, as if the process were killed after the last one. It replaces
 * functions of `node:fs/promises` for the whole process. LevelDB writes its files itself and is not affected.
 */
import files from 'node:fs/promises';
import { syncBuiltinESMExports } from 'node:module';

const disk = { changesLeft: Number.POSITIVE_INFINITY, isDead: (): void => undefined };

/** Call it once, in a test file that vitest.config.ts gives a process of its own. */
export function useDyingDisk(): void {
  const limited =
    <A extends readonly unknown[], R>(
      change: (...args: A) => Promise<R>,
      isChange = (_: A): boolean => true,
    ) =>
    async (...args: A): Promise<R> => {
      if (isChange(args) && --disk.changesLeft < 0) {
        disk.isDead();
        throw Object.assign(new Error('killed'), { code: 'EIO', syscall: 'write' });
      }
      return await change(...args);
    };
  Object.assign(files, {
    mkdir: limited(files.mkdir),
    rename: limited(files.rename),
    rm: limited(files.rm),
    unlink: limited(files.unlink),
    open: limited(files.open, ([, flags]) => typeof flags === 'string' && flags !== 'r'),
  });
  syncBuiltinESMExports();
}

/** Runs `work` and allows it this many changes. Returns true if they were enough, and false if the disk died first. */
export async function withChanges(
  changes: number,
  work: (died: Promise<void>) => Promise<unknown>,
): Promise<boolean> {
  const died = new Promise<void>((resolve) => {
    disk.isDead = resolve;
  });
  disk.changesLeft = changes;
  await work(died).catch(() => undefined); // a dead disk makes `work` fail in any way
  const isAlive = disk.changesLeft >= 0;
  disk.changesLeft = Number.POSITIVE_INFINITY;
  return isAlive;
}
