/**
 * A file system that accepts a limited number of changes, as if the process were killed after the last one. Use it with
 * `vi.mock('node:fs/promises', ...)`. LevelDB writes its files itself and is not affected.
 */
import type * as files from 'node:fs/promises';

const disk = { changesLeft: Number.POSITIVE_INFINITY, isDead: (): void => undefined };

export async function dyingDisk(load: () => Promise<unknown>): Promise<object> {
  const real = (await load()) as typeof files;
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
  return {
    ...real,
    mkdir: limited(real.mkdir),
    rename: limited(real.rename),
    rm: limited(real.rm),
    unlink: limited(real.unlink),
    open: limited(real.open, ([, flags]) => typeof flags === 'string' && flags !== 'r'),
  };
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
