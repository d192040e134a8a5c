import { beforeEach, describe, expect, it } from 'vitest';
import { type Entry, type Snapshot, toLogIndex, toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { LogMirror } from '../../../../raft/sim/log-mirror.ts';
import { extend, NOBODY, SafetyLedger } from '../../../../raft/sim/safety-ledger.ts';

function noop(index: number, term: number): Entry {
  return { kind: 'noop', index: toLogIndex(index), term: toTerm(term) };
}

function snapshotAt(index: number, term: number): Snapshot {
  const last = { index: toLogIndex(index), term: toTerm(term) };
  return { meta: { last, configuration: NOBODY }, data: new Uint8Array(), digest: new Uint8Array() };
}

function commit(ledger: SafetyLedger, entry: Entry): void {
  const prefix = extend(ledger.lastCommitted, entry);
  ledger.committed.push({ ...prefix, leaderTerm: entry.term, configuration: NOBODY });
}

describe("the simulator's mirror of a follower's log", () => {
  let ledger: SafetyLedger;
  let follower: LogMirror;

  beforeEach(() => {
    ledger = new SafetyLedger();
    commit(ledger, noop(1, 1));
    commit(ledger, noop(2, 3));
    const leader = new LogMirror(toReplicaId(1), ledger, toLogIndex(0), [noop(1, 1), noop(2, 3), noop(3, 3)]);
    expect(leader.last.index).toBe(3);
    follower = new LogMirror(toReplicaId(2), ledger, toLogIndex(0), [noop(1, 1), noop(2, 2)]);
  });

  it('accepts a batch with a snapshot that replaces a conflicting last entry, and entries after it', () => {
    follower.follow({
      truncateFrom: null,
      entries: [noop(3, 3)],
      compactTo: toLogIndex(2),
      snapshot: snapshotAt(2, 3),
    });
    expect(follower.last).toMatchObject({ index: 3, term: 3 });
    expect(follower.termAt(toLogIndex(2))).toBe(3);
  });

  it('rejects entries that follow a conflicting entry', () => {
    const batch = { truncateFrom: null, entries: [noop(3, 3)], compactTo: null, snapshot: null };
    expect(() => follower.follow(batch)).toThrow(/log matching: replica 2 has another log/);
  });
});
