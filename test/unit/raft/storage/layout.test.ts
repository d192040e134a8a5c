import { describe, expect, it } from 'vitest';
import { EMPTY_STATE } from '../../../../raft/core/bootstrap.ts';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { emptyFence } from '../../../../raft/storage/fence.ts';
import { Layout } from '../../../../raft/storage/layout.ts';
import { chunkGeneration } from '../../../../raft/storage/records.ts';
import type { PersistBatch } from '../../../../raft/storage/storage.ts';
import type { DatabaseContents } from '../../../../raft/storage/verification.ts';
import { batch, command, snapshotAt, storageContract } from '../../../support/raft/storage-contract.ts';
import { KeyValueDisk, KeyValueStorage } from './kv-disk.ts';

const identity = { cluster: 'c1', replica: toReplicaId(7) };
const LARGE = 600_000;

storageContract('the layout over a map', async () => {
  const disk = new KeyValueDisk();
  KeyValueStorage.create(disk, identity, EMPTY_STATE);
  return { open: async () => new KeyValueStorage(disk, identity), dispose: async () => {} };
});

function contentsOf(disk: KeyValueDisk): DatabaseContents {
  return disk.verified(identity);
}

function chunks(disk: KeyValueDisk): number {
  return disk.records().filter(([key]) => chunkGeneration(key) !== null).length;
}

function write(disk: KeyValueDisk, layout: Layout, one: PersistBatch): void {
  const durable = disk.write((to) => layout.stage(one, to));
  disk.writeFence({ ...emptyFence(identity.replica), ...durable });
}

describe('a staged snapshot', () => {
  const start = batch({ term: 2, commit: 2, entries: [command(1, 1), command(2, 2)] });
  const flip = batch({ term: 2, commit: 2, snapshot: snapshotAt(2, 2, LARGE), compactTo: 2 });
  const again = batch({ term: 2, commit: 2, snapshot: snapshotAt(1, 1, LARGE), compactTo: 1 });

  function started(): { disk: KeyValueDisk; layout: Layout } {
    const disk = new KeyValueDisk();
    const layout = Layout.create(identity, []);
    write(disk, layout, start);
    return { disk, layout };
  }

  function stagePieces(disk: KeyValueDisk, layout: Layout, count: number, bytes = LARGE): void {
    let n = 0;
    for (const [key, value] of layout.stageSnapshot(snapshotAt(2, 2, bytes))) {
      if (n++ === count) return;
      disk.write((to) => to.put(key, value));
    }
  }

  it('is invisible until a batch references it, and is deleted by the first write after a restart', () => {
    for (const count of [1, 2, 3]) {
      const { disk, layout } = started();
      stagePieces(disk, layout, count);
      expect(chunks(disk)).toBe(count);
      const contents = contentsOf(disk);
      expect(contents.snapshot).toBeNull();
      const restarted = Layout.of(contents);
      write(disk, restarted, batch({ term: 3, commit: 2 }));
      expect(chunks(disk)).toBe(0);
      expect(contentsOf(disk)).toMatchObject({ state: { hardState: { term: 3 } }, snapshot: null });
    }
  });

  it('does not block entry writes, and no chunk is written twice', () => {
    const { disk, layout } = started();
    for (const [key, value] of layout.stageSnapshot(snapshotAt(2, 2, LARGE))) {
      disk.write((to) => to.put(key, value));
      const next = Number(layout.last.index) + 1;
      write(disk, layout, batch({ term: 2, commit: 2, entries: [command(next, 2)] }));
    }
    expect([...layout.stageSnapshot(snapshotAt(2, 2, LARGE))]).toEqual([]);
    write(disk, layout, flip);
    const { snapshot, entries } = contentsOf(disk);
    expect(snapshot?.data.length).toBe(LARGE);
    expect(entries.length).toBe(3);
  });

  it('replaces the stored snapshot, even at the same index', () => {
    const { disk, layout } = started();
    for (const bytes of [LARGE, 8, 2 * LARGE]) {
      stagePieces(disk, layout, 99, bytes);
      expect(contentsOf(disk).state.hardState).toEqual(start.hardState);
      const snapshot = snapshotAt(2, 2, bytes);
      write(disk, layout, batch({ term: 2, commit: 2, snapshot, compactTo: 2 }));
      expect(contentsOf(disk).snapshot?.data).toSatisfy((data) => Buffer.from(data).equals(snapshot.data));
      expect(contentsOf(disk).orphans).toEqual([]);
    }
  });

  it('is kept while another one is staged, and is deleted when a newer one is written', () => {
    const { disk, layout } = started();
    stagePieces(disk, layout, 99);
    const [early, small] = [snapshotAt(1, 1, LARGE), snapshotAt(2, 2, 8)];
    for (const snapshot of [early, small]) {
      for (const [key, value] of layout.stageSnapshot(snapshot)) disk.write((to) => to.put(key, value));
    }
    expect(contentsOf(disk).orphans.length).toBe(7);
    write(disk, layout, again);
    expect(contentsOf(disk)).toMatchObject({ snapshot: { meta: { last: { index: 1 } } } });
    expect(chunks(disk)).toBe(7);
    expect([...layout.stageSnapshot(small)]).toEqual([]);
    write(disk, layout, batch({ term: 2, commit: 2, snapshot: small, compactTo: 2 }));
    expect(contentsOf(disk)).toMatchObject({ orphans: [], snapshot: { meta: { last: { index: 2 } } } });
    expect(chunks(disk)).toBe(1);
  });

  it('must exist before a batch references it', () => {
    const { disk, layout } = started();
    stagePieces(disk, layout, 99, LARGE + 1);
    expect(() => disk.write((to) => layout.stage(flip, to))).toThrow('staged');
  });

  it('from an interrupted database creation is not included in the next one', () => {
    const { disk, layout } = { disk: new KeyValueDisk(), layout: Layout.create(identity, []) };
    stagePieces(disk, layout, 2);
    const initial = { hardState: flip.hardState, snapshot: snapshotAt(2, 2, 8), entries: [] };
    KeyValueStorage.create(disk, identity, initial);
    expect(contentsOf(disk)).toMatchObject({ orphans: [], snapshot: { meta: { last: { index: 2 } } } });
  });
});
