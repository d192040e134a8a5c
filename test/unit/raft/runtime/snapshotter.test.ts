/** When a snapshot is taken: often for a small state, and in proportion to the writes for a large one. */
import { describe, expect, it } from 'vitest';
import { entryBytes } from '../../../../raft/core/log.ts';
import { type Entry, toLogIndex, toTerm } from '../../../../raft/core/types.ts';
import { SNAPSHOT_ENTRIES } from '../../../../raft/limits.ts';
import { type SnapshotOptions, SnapshotPolicy } from '../../../../raft/runtime/snapshotter.ts';

const MIB = 1 << 20;
const LIMIT = 256 * MIB;
const entry = (bytes: number): Entry => ({
  kind: 'command',
  term: toTerm(1),
  index: toLogIndex(1),
  payload: new Uint8Array(bytes),
});

/** How many entries of this size are applied until a snapshot is due. */
function untilDue(
  stateBytes: number,
  command: Entry,
  options: Partial<SnapshotOptions> = {},
  limit = LIMIT,
): number {
  const policy = new SnapshotPolicy(options);
  policy.stateBytes = stateBytes;
  let count = 0;
  while (!policy.isDue(limit)) {
    policy.applied(command);
    count++;
  }
  return count;
}

describe('a snapshot is due', () => {
  it('after a number of entries while the state is small', () => {
    expect(untilDue(0, entry(0))).toBe(SNAPSHOT_ENTRIES);
    expect(untilDue(10_000, entry(256))).toBe(SNAPSHOT_ENTRIES);
  });

  it('when the log has grown by the size of the state', () => {
    const command = entry(1_000);
    expect(untilDue(64 * MIB, command)).toBe(Math.ceil((64 * MIB) / entryBytes(command)));
  });

  it('early when the state may have reached its size limit', () => {
    const command = entry(100_000);
    expect(untilDue(200 * MIB, command) * entryBytes(command)).toBeLessThan(57 * MIB);
    expect(untilDue(300 * MIB, command) * entryBytes(command)).toBeLessThan(17 * MIB);
  });

  it('at the threshold that the caller configured', () => {
    expect(untilDue(0, entry(10), { entries: 7 })).toBe(7);
    expect(untilDue(64 * MIB, entry(10), { entries: 7, logRatio: 0 })).toBe(7);
    expect(() => new SnapshotPolicy({ entries: -1 })).toThrow('snapshot option entries must be');
    expect(() => new SnapshotPolicy({ logRatio: Number.NaN })).toThrow('snapshot option logRatio must be');
  });
});
