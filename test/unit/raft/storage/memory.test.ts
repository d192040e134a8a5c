import { expect, it } from 'vitest';
import { EMPTY_STATE } from '../../../../raft/core/bootstrap.ts';
import { MemoryStorage } from '../../../../raft/storage/memory-storage.ts';
import { StorageDamagedError } from '../../../../raft/storage/storage.ts';
import { batch, command, expectSame, storageContract } from '../../../support/raft/storage-contract.ts';

storageContract('MemoryStorage', async () => {
  let stored = new MemoryStorage(EMPTY_STATE);
  let opened = false;
  return {
    async open() {
      // Close and open the storage before the next write. Entries before the snapshot exist only on a disk that is
      // still open, so the first storage is kept.
      if (opened) stored = stored.reopened();
      opened = true;
      return stored;
    },
    async dispose() {},
  };
});

it('a failed write to memory storage stores nothing, and all later writes fail', async () => {
  const storage = new MemoryStorage(EMPTY_STATE);
  storage.failWrites(new Error('no space left'));
  await expect(storage.write(batch({ term: 1, entries: [command(1, 1)] }))).rejects.toThrow('no space left');
  await expect(storage.write(batch({ term: 1 }))).rejects.toThrow('no space left');
  await expectSame(storage, EMPTY_STATE);
});

it('a lost disk cannot be loaded', async () => {
  const storage = new MemoryStorage(EMPTY_STATE);
  storage.damage('gone');
  await expect(storage.load()).rejects.toThrow(StorageDamagedError);
});
