import { describe, expect, it } from 'vitest';
import { EMPTY_STATE } from '../../../../raft/core/bootstrap.ts';
import type { Persist } from '../../../../raft/core/effects.ts';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { SimulatedDisk } from '../../../../raft/sim/disk.ts';
import { Random } from '../../../../raft/sim/random.ts';
import { Timeline } from '../../../../raft/sim/timeline.ts';
import { MemoryStorage } from '../../../../raft/storage/memory-storage.ts';
import { batch, command } from '../../../support/raft/storage-contract.ts';

function makeDisk(seed = 1): { disk: SimulatedDisk; timeline: Timeline; durable: number[] } {
  const timeline = new Timeline();
  const durable: number[] = [];
  const disk = new SimulatedDisk(toReplicaId(1), new MemoryStorage(EMPTY_STATE), {
    timeline,
    random: new Random(seed),
    parameters: { hasDatabase: true, writeMsMin: 5, writeMsMax: 10, stallProbability: 0, stallMs: 0 },
    durable: (batches) => durable.push(...batches.map(({ seq }) => seq)),
  });
  return { disk, timeline, durable };
}

function persist(seq: number): Persist {
  return { ...batch({ term: 1, entries: [command(seq, 1)] }), seq, thenSend: [] };
}

describe('SimulatedDisk', () => {
  it('confirms writes in order, and only once they are durable', () => {
    const { disk, timeline, durable } = makeDisk();
    const confirmed: number[] = [];
    for (const seq of [1, 2, 3]) {
      disk.write(persist(seq), () => {
        expect(durable).toContain(seq);
        confirmed.push(seq);
      });
    }
    timeline.runUntil(4);
    expect(confirmed).toEqual([]);
    timeline.runUntil(100);
    expect(confirmed).toEqual([1, 2, 3]);
    expect(disk.storage.last.index).toBe(3);
  });

  it('keeps or loses the current write atomically in a crash, and loses all queued writes', () => {
    const ends = Array.from({ length: 40 }, (_, seed) => {
      const { disk, timeline } = makeDisk(seed);
      const both = { ...batch({ term: 1, entries: [command(1, 1), command(2, 1)] }), seq: 1, thenSend: [] };
      disk.write(both, () => expect.unreachable('confirmed after the crash'));
      disk.write(persist(3), () => expect.unreachable('confirmed after the crash'));
      timeline.runUntil(2);
      disk.crash(true);
      timeline.runUntil(100);
      return disk.storage.last.index;
    });
    expect(new Set(ends)).toEqual(new Set([0, 2]));
  });

  it('accepts writes again after a crash', () => {
    const { disk, timeline } = makeDisk();
    disk.crash(true);
    disk.write(persist(1), () => {});
    timeline.runUntil(100);
    expect(disk.storage.last.index).toBe(1);
  });

  it('cannot be read after it is lost', () => {
    const { disk } = makeDisk();
    disk.lose();
    expect(disk.lost).toBe(true);
    expect(() => disk.storage.recover()).toThrow('gone');
  });

  /** A disk after some writes and a crash. */
  function written(seed: number): SimulatedDisk {
    const { disk, timeline } = makeDisk(seed);
    for (const seq of [1, 2, 3]) disk.write(persist(seq), () => {});
    timeline.runUntil(100);
    disk.crash(true);
    return disk;
  }

  it('returns what was written, and reports any mismatch', () => {
    const disk = written(1);
    expect(disk.load()?.entries).toHaveLength(3);
    disk.storage.commit(batch({ term: 1, entries: [command(4, 1)] }));
    expect(() => disk.load()).toThrow('a disk gives back what was written');
  });

  it('detects the loss of its newest writes', () => {
    for (let seed = 1; seed <= 30; seed++) {
      const disk = written(seed);
      expect(disk.loseTail()).toBe(true);
      expect(disk.isSound).toBe(false);
      expect(disk.load()).toBeNull();
    }
  });

  it('detects every bit flip that affects the data', () => {
    for (let seed = 1; seed <= 200; seed++) {
      const disk = written(seed);
      expect(disk.flipBit()).toBe(true);
      expect([null, 3]).toContain(disk.load()?.entries.length ?? null);
    }
  });

  it('does not detect a complete rollback to an older copy', () => {
    const { disk, timeline } = makeDisk();
    disk.write(persist(1), () => {});
    timeline.runUntil(100);
    disk.copy();
    disk.write(persist(2), () => {});
    timeline.runUntil(200);
    disk.crash(true);
    const before = disk.position;
    expect(disk.rollBack()).toBe(true);
    expect(disk.load()?.entries).toHaveLength(1);
    expect(disk.position.writeSequence).toBeLessThan(before.writeSequence);
  });

  it('survives every power cut if no fault was injected', () => {
    for (let seed = 1; seed <= 100; seed++) {
      const { disk, timeline } = makeDisk(seed);
      disk.write(persist(1), () => {});
      timeline.runUntil(100);
      disk.write(persist(2), () => {});
      timeline.runUntil(102);
      disk.crash(false);
      expect(disk.load()?.entries.length).toBeGreaterThanOrEqual(1);
    }
  });
});
