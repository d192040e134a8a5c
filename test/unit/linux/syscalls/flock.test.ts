import { mkdtemp, open, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { tryLock } from '../../../../src/linux/syscalls/flock.ts';

it('a lock excludes others until its file is closed', async () => {
  const directory = await mkdtemp(join(tmpdir(), 'flock-'));
  onTestFinished(() => rm(directory, { recursive: true }));
  const first = await open(directory, 'r');
  const second = await open(directory, 'r');
  onTestFinished(() => second.close());
  expect([tryLock(first), tryLock(second)]).toEqual(['locked', 'busy']);
  await first.close();
  expect(tryLock(second)).toBe('locked');
});
