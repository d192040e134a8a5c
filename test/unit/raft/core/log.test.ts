import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { entryBytes, follows, RaftLog } from '../../../../raft/core/log.ts';
import { type Entry, type Snapshot, toLogIndex, ZERO_ENTRY } from '../../../../raft/core/types.ts';
import { scaled } from '../../../support/long-run.ts';
import { configuration, logOf } from './network.ts';
import { at } from './solo.ts';

const first = configuration([1, 2, 3]);

const i = toLogIndex;
const snapshotAt = (term: number, index: number, voters = [1, 2, 3]): Snapshot => ({
  meta: { last: at(term, index), configuration: configuration(voters) },
  data: new Uint8Array(),
  digest: new Uint8Array(),
});
const change = (term: number, index: number, voters: number[]): Entry => ({
  ...at(term, index),
  kind: 'configuration',
  configuration: configuration(voters),
});
const noop = (term: number, index: number): Entry => ({ ...at(term, index), kind: 'noop' });
const termsOf = (log: RaftLog): number[] =>
  log.firstIndex <= log.lastIndex ? log.slice(log.firstIndex, log.lastIndex).map((e) => e.term) : [];

describe('an empty log', () => {
  const log = new RaftLog(null, []);
  test('has a last index just before its first index', () => {
    expect(log.last).toEqual(ZERO_ENTRY);
    expect(log.firstIndex).toBe(1);
    expect(log.term(i(0))).toBe(0);
    expect(log.term(i(1))).toBeNull();
    expect(log.contains(ZERO_ENTRY)).toBe(true);
    expect(log.configuration).toEqual(configuration([]));
    expect(log.chunk(i(1), 100)).toEqual([]);
  });
});

describe('log recovery', () => {
  test("keeps trailing entries below the snapshot, and uses the snapshot's configuration", () => {
    const log = new RaftLog(snapshotAt(2, 4, [1, 2]), logOf([1, 1, 2, 2, 3], first));
    expect(log.last).toEqual(at(3, 5));
    expect(log.term(i(1))).toBe(1);
    expect(log.configuration).toEqual(configuration([1, 2]));
    expect(log.configurationIndex).toBe(4);
  });

  test('drops the entries if the snapshot covers all of them', () => {
    const log = new RaftLog(snapshotAt(2, 9), logOf([1, 1], first));
    expect(log.last).toEqual(at(2, 9));
    expect(log.firstIndex).toBe(10);
    expect(log.term(i(2))).toBeNull();
  });

  test.each([
    ['a gap in the log', snapshotAt(1, 2), [noop(1, 4)], 'gap'],
    ['entries out of order', null, [noop(2, 1), noop(1, 2)], 'order'],
    ['a snapshot of another log', snapshotAt(9, 2), [noop(1, 1), noop(1, 2)], 'a different log'],
  ])('rejects %s', (_, snapshot, entries, reason) => {
    expect(() => new RaftLog(snapshot, entries)).toThrow(reason);
  });
});

describe("the log's membership configuration", () => {
  test('is the latest one appended, and reverts when that entry is truncated', () => {
    const log = new RaftLog(null, logOf([1, 1], first));
    log.append([change(1, 3, [1, 2]), noop(1, 4), change(1, 5, [1])]);
    expect(log.configuration).toEqual(configuration([1]));
    expect(log.configurationIndex).toBe(5);
    log.truncate(i(5));
    expect(log.configuration).toEqual(configuration([1, 2]));
    log.truncate(i(3));
    expect(log.configuration).toEqual(first);
  });

  test("survives compaction, falls back to the snapshot's, and can be looked up by index", () => {
    const log = new RaftLog(null, logOf([1, 1], first));
    log.append([change(1, 3, [1, 2]), noop(1, 4), change(1, 5, [1])]);
    expect(log.metaAt(i(2)).configuration).toEqual(first);
    expect(log.metaAt(i(4))).toEqual({ last: at(1, 4), configuration: configuration([1, 2]) });
    log.compact({ meta: log.metaAt(i(4)), data: new Uint8Array(), digest: new Uint8Array() }, i(1));
    expect(log.configuration).toEqual(configuration([1]));
    log.truncate(i(5));
    expect(log.configuration).toEqual(configuration([1, 2]));
    expect(log.configurationIndex).toBe(4);
  });

  test('is replaced by that of a restored snapshot', () => {
    const log = new RaftLog(null, [change(1, 1, [1]), change(1, 2, [1, 2])]);
    log.restore(snapshotAt(3, 7, [4, 5, 6]));
    expect(log.configuration).toEqual(configuration([4, 5, 6]));
    expect(log.last).toEqual(at(3, 7));
  });
});

describe('compaction', () => {
  test('drops entries up to the given index and keeps the term of the snapshot', () => {
    const log = new RaftLog(null, logOf([1, 1, 2, 2, 3], first));
    log.compact(snapshotAt(2, 4), i(4));
    expect(log.firstIndex).toBe(5);
    expect(log.term(i(4))).toBe(2);
    expect(log.term(i(3))).toBeNull();
    expect(log.contains(at(2, 4))).toBe(true);
  });

  test.each([
    ['that is not newer than the current one', snapshotAt(1, 2), i(1), 'newer'],
    ['a different log', snapshotAt(9, 4), i(1), 'does not belong to this log'],
    [
      'that covers fewer entries than are to be dropped',
      snapshotAt(2, 4),
      i(5),
      'does not belong to this log',
    ],
  ])('rejects a snapshot %s', (_, snapshot, dropTo, reason) => {
    const log = new RaftLog(snapshotAt(1, 2), logOf([1, 1, 2, 2, 3], first));
    expect(() => log.compact(snapshot, dropTo)).toThrow(reason);
  });

  test('never lets the snapshot be truncated', () => {
    const log = new RaftLog(snapshotAt(1, 2), logOf([1, 1, 2], first));
    expect(() => log.truncate(i(2))).toThrow('inside the snapshot');
  });
});

describe('a chunk of log entries', () => {
  const log = new RaftLog(null, logOf([1, 1, 1, 1], first));
  const each = entryBytes(logOf([1, 1], first)[1] ?? noop(1, 1));
  test('holds as many entries as fit the size limit, and at least one', () => {
    expect(log.chunk(i(2), 2 * each).map((e) => e.index)).toEqual([2, 3]);
    expect(log.chunk(i(2), 2 * each - 1).map((e) => e.index)).toEqual([2]);
    expect(log.chunk(i(2), 1).map((e) => e.index)).toEqual([2]);
    expect(log.chunk(i(4), 10_000).map((e) => e.index)).toEqual([4]);
    expect(log.chunk(i(5), 10_000)).toEqual([]);
  });
});

test('entries are valid successors only without an index gap, a decreasing term or term 0', () => {
  expect(follows(at(1, 3), [])).toBe(true);
  expect(follows(at(1, 3), [noop(1, 4), noop(2, 5)])).toBe(true);
  expect(follows(at(1, 3), [noop(1, 5)])).toBe(false);
  expect(follows(at(2, 3), [noop(1, 4)])).toBe(false);
  expect(follows(ZERO_ENTRY, [noop(0, 1)])).toBe(false);
});

describe('lastAtMost', () => {
  /** Pairs of logs that can exist in one cluster: equal up to some entry, and of different terms after it. */
  const ascending = fc.array(fc.nat(2), { maxLength: 8 }).map((steps) => {
    let term = 1;
    return steps.map((step) => {
      term += step;
      return term;
    });
  });

  test('finds the common log prefix in a few rounds, and never goes below it', async () => {
    await fc.assert(
      fc.property(ascending, ascending, ascending, (common, left, right) => {
        const base = common.at(-1) ?? 1;
        // One log continues in even terms, the other in odd ones, so no later entry is equal.
        const own = [...common, ...left.map((t) => base + 2 * t)];
        const other = [...common, ...right.map((t) => base + 2 * t + 1)];
        const leader = new RaftLog(null, logOf(own, first));
        const follower = new RaftLog(null, logOf(other, first));
        let probe = leader.last;
        let rounds = 0;
        while (!follower.contains(probe)) {
          const hint = follower.lastAtMost(probe);
          const candidate = leader.lastAtMost(hint);
          expect(candidate.index).toBeLessThan(probe.index);
          expect(candidate.index).toBeGreaterThanOrEqual(common.length);
          probe = candidate;
          rounds += 1;
        }
        expect(rounds).toBeLessThanOrEqual(new Set([...left, ...right]).size + 1);
      }),
      { numRuns: scaled(2_000) },
    );
  });

  test('treats compacted entries as matching', () => {
    const log = new RaftLog(snapshotAt(5, 10), []);
    expect(log.lastAtMost(at(3, 7))).toEqual(at(3, 7));
    expect(log.lastAtMost(ZERO_ENTRY)).toEqual(ZERO_ENTRY);
  });
});

test('firstMissing finds the first conflicting entry or the end of the log', () => {
  const log = new RaftLog(null, logOf([1, 1, 2, 2], first));
  expect(log.firstMissing([noop(2, 3), noop(2, 4)])).toBeNull();
  expect(log.firstMissing([noop(2, 3), noop(3, 4)])).toBe(4);
  expect(log.firstMissing([noop(2, 4), noop(2, 5)])).toBe(5);
  expect(termsOf(log)).toEqual([1, 1, 2, 2]);
});
