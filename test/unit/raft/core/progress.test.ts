import { describe, expect, test } from 'vitest';
import { raftOptions } from '../../../../raft/core/options.ts';
import { Inflight, Progress } from '../../../../raft/core/progress.ts';
import { type Snapshot, toLogIndex, toTerm } from '../../../../raft/core/types.ts';
import { configuration } from './network.ts';

const i = toLogIndex;
const options = raftOptions({
  maxInflightMessages: 4,
  maxInflightBytes: 1_000,
  heartbeatMs: 250,
  retransmitMsInitial: 100,
  maxSnapshotInflightBytes: 300,
});
const never = Number.POSITIVE_INFINITY;

/** A peer in `replicate` with match 11 and a measured round trip of 20 ms, at time 1,000. */
function replicating(): Progress {
  const progress = new Progress(i(11), options, 0);
  progress.appendSent(i(10), 0, i(0), 0);
  progress.accepted(i(10), true, 5);
  progress.appendSent(i(11), 100, i(0), 980);
  progress.accepted(i(11), true, 1_000);
  expect(progress).toMatchObject({ match: 11, next: 12, state: { kind: 'replicate' }, retransmitAt: never });
  return progress;
}

describe("a follower's progress in the probe state", () => {
  test('sends one message at a time and goes to replicate when it is accepted', () => {
    const progress = new Progress(i(11), options, 0);
    expect(progress.canSend).toBe(true);
    progress.appendSent(i(12), 100, i(0), 0);
    expect(progress).toMatchObject({ canSend: false, next: 11, retransmitAt: 100 });
    expect(progress.accepted(i(12), true, 5)).toBe(true);
    expect(progress).toMatchObject({ match: 12, next: 13, state: { kind: 'replicate' } });
  });

  test('backtracks to the last possibly matching index after a rejection', () => {
    const progress = new Progress(i(11), options, 0);
    progress.appendSent(i(10), 0, i(0), 0);
    progress.rejected(i(10), i(4), 5);
    expect(progress).toMatchObject({ canSend: true, next: 5, state: { kind: 'probe' } });
  });

  test('backtracks by at least one entry, and never below the match index', () => {
    const progress = new Progress(i(11), options, 0);
    progress.appendSent(i(10), 0, i(0), 0);
    progress.rejected(i(10), i(10), 5);
    expect(progress.next).toBe(10);
    const matched = replicating();
    matched.pause();
    matched.heartbeatAnswered({ sequence: 1, sentAt: 2_000, lastIndex: i(20) }, 2_000);
    matched.appendSent(i(11), 0, i(0), 2_000);
    matched.rejected(i(11), i(3), 2_005);
    expect(matched.next).toBe(12);
  });

  test('ignores the rejection of an earlier probe', () => {
    const progress = new Progress(i(11), options, 0);
    progress.appendSent(i(10), 0, i(0), 0);
    progress.rejected(i(10), i(4), 5);
    progress.appendSent(i(4), 0, i(0), 5);
    progress.rejected(i(10), i(2), 6);
    expect(progress).toMatchObject({ canSend: false, next: 5 });
  });

  test('retries with back-off, then relies on heartbeats', () => {
    const progress = new Progress(i(11), options, 0);
    const sentAt: number[] = [];
    let now = 0;
    while (progress.canSend) {
      progress.appendSent(i(10), 0, i(0), now);
      sentAt.push(now);
      if (progress.retransmitAt === never) break;
      now = progress.retransmitAt;
      progress.expire(now);
    }
    expect(sentAt).toEqual([0, 100, 300]);
    expect(progress.canSend).toBe(false);
    progress.heartbeatAnswered({ sequence: 1, sentAt: 1_000, lastIndex: i(3) }, 1_001);
    expect(progress).toMatchObject({ canSend: true, next: 4, activeAt: 1_000 });
  });
});

describe("a follower's progress in the replicate state", () => {
  test('pipelines appends until the message or byte window is full', () => {
    const progress = replicating();
    for (let n = 12; n <= 15; n++) progress.appendSent(i(n), 10, i(0), 1_000);
    expect(progress).toMatchObject({ canSend: false, next: 16 });
    progress.accepted(i(13), true, 1_010);
    expect(progress.canSend).toBe(true);
    progress.appendSent(i(16), 5_000, i(0), 1_010);
    expect(progress.canSend).toBe(false);
  });

  test('stays in that state after a lost append, and resends from the gap', () => {
    const progress = replicating();
    for (let n = 12; n <= 14; n++) progress.appendSent(i(n), 10, i(0), 1_000);
    progress.rejected(i(12), i(11), 1_010);
    expect(progress).toMatchObject({ next: 12, canSend: true, state: { kind: 'replicate', gaps: 1 } });
  });

  test('counts all rejections within one round trip as one gap', () => {
    const progress = replicating();
    for (let n = 12; n <= 14; n++) progress.appendSent(i(n), 10, i(0), 1_000);
    progress.rejected(i(12), i(11), 1_010);
    progress.appendSent(i(14), 30, i(0), 1_010);
    progress.rejected(i(13), i(11), 1_011);
    expect(progress).toMatchObject({ next: 15, state: { kind: 'replicate', gaps: 1 } });
  });

  test('leaves that state after three gaps without progress', () => {
    const progress = replicating();
    for (const now of [1_000, 1_100, 1_200]) {
      expect(progress.state.kind).toBe('replicate');
      progress.appendSent(i(13), 10, i(0), now);
      progress.appendSent(i(14), 10, i(0), now);
      progress.rejected(i(13), i(11), now + 30);
    }
    expect(progress).toMatchObject({ next: 12, canSend: true, state: { kind: 'probe' } });
  });

  test('resets the gap count after progress', () => {
    const progress = replicating();
    for (let n = 12; n < 20; n++) {
      const now = n * 100;
      progress.appendSent(i(n), 10, i(0), now);
      progress.appendSent(i(n + 1), 10, i(0), now);
      progress.rejected(i(n), i(n - 1), now + 30);
      progress.appendSent(i(n), 10, i(0), now + 30);
      progress.accepted(i(n), true, now + 50);
    }
    expect(progress.state.kind).toBe('replicate');
  });

  test('leaves that state on a response timeout, which runs only while appends are in flight', () => {
    const progress = replicating();
    progress.appendSent(i(12), 10, i(0), 2_000);
    const { retransmitAt } = progress;
    expect(retransmitAt).toBeGreaterThan(2_020);
    expect(retransmitAt).toBeLessThan(2_100);
    progress.expire(retransmitAt - 1);
    expect(progress.state.kind).toBe('replicate');
    progress.expire(retransmitAt);
    expect(progress).toMatchObject({ state: { kind: 'probe' }, next: 12, canSend: true });
    const answered = replicating();
    answered.appendSent(i(12), 10, i(0), 2_000);
    answered.accepted(i(12), true, 2_010);
    expect(answered.retransmitAt).toBe(never);
  });

  test('detects a lost final append from a later heartbeat response', () => {
    const progress = replicating();
    progress.appendSent(i(12), 10, i(0), 2_000);
    progress.heartbeatAnswered({ sequence: 1, sentAt: 1_999, lastIndex: i(11) }, 2_001);
    expect(progress.next).toBe(13);
    progress.heartbeatAnswered({ sequence: 1, sentAt: 2_001, lastIndex: i(11) }, 2_002);
    expect(progress).toMatchObject({ next: 12, state: { kind: 'replicate' } });
  });

  test('ignores stale responses', () => {
    const progress = replicating();
    progress.appendSent(i(12), 10, i(0), 2_000);
    expect(progress.accepted(i(5), true, 2_001)).toBe(false);
    expect(progress.accepted(i(11), true, 2_001)).toBe(false);
    progress.rejected(i(11), i(2), 2_001);
    progress.rejected(i(4), i(2), 2_001);
    expect(progress).toMatchObject({ match: 11, next: 13, state: { kind: 'replicate', gaps: 0 } });
  });

  test('tracks the commit index last sent to the follower', () => {
    const progress = replicating();
    progress.appendSent(i(11), 0, i(9), 2_000);
    expect(progress.commitSent).toBe(9);
    expect(progress.retransmitAt).toBe(never);
  });
});

describe('a snapshot transfer to a follower', () => {
  const snapshot = (bytes: number): Snapshot => ({
    meta: { last: { term: toTerm(1), index: i(50) }, configuration: configuration([1]) },
    data: new Uint8Array(bytes),
    digest: new Uint8Array(),
  });
  const last = snapshot(0).meta.last;

  /** Sends all chunks that are allowed now and returns their offsets. */
  function sendAll(progress: Progress, now = 2_000): number[] {
    const offsets: number[] = [];
    for (let next = progress.nextChunk; next !== null; next = progress.nextChunk) {
      offsets.push(next.offset);
      progress.chunkSent(Math.min(100, next.snapshot.data.length - next.offset), now);
    }
    return offsets;
  }

  function started(bytes = 1_000): Progress {
    const progress = replicating();
    progress.snapshotStarted(snapshot(bytes));
    return progress;
  }

  test('sends one chunk, then a sliding window of chunks as they are acknowledged', () => {
    const progress = started();
    expect(progress.canSend).toBe(false);
    expect(sendAll(progress)).toEqual([0]);
    progress.chunksReceived(last, 100, 2_001);
    expect(sendAll(progress)).toEqual([100, 200, 300]);
    progress.chunksReceived(last, 200, 2_002);
    expect(sendAll(progress)).toEqual([400]);
    progress.chunksReceived(last, 500, 2_003);
    expect(sendAll(progress)).toEqual([500, 600, 700]);
    progress.chunksReceived(last, 800, 2_004);
    expect(sendAll(progress)).toEqual([800, 900]);
    progress.chunksReceived(last, 900, 2_005);
    expect(sendAll(progress)).toEqual([]);
    progress.accepted(i(50), true, 2_100);
    expect(progress).toMatchObject({ match: 50, next: 51, state: { kind: 'replicate' } });
  });

  test('resumes from what the follower received in an earlier attempt', () => {
    const progress = started();
    sendAll(progress);
    progress.chunksReceived(last, 700, 2_001);
    expect(sendAll(progress)).toEqual([700, 800, 900]);
  });

  test('sends an empty snapshot as one empty chunk', () => {
    const progress = started(0);
    expect(sendAll(progress)).toEqual([0]);
    progress.accepted(i(50), true, 2_100);
    expect(progress.state.kind).toBe('replicate');
  });

  test('resends a lost chunk once, even if the loss is reported many times', () => {
    const progress = started();
    sendAll(progress);
    progress.chunksReceived(last, 100, 2_001);
    sendAll(progress);
    for (let n = 0; n < 3; n++) progress.chunksReceived(last, 100, 2_010);
    expect(sendAll(progress, 2_010)).toEqual([100, 200, 300]);
    progress.chunksReceived(last, 100, 2_011);
    expect(sendAll(progress, 2_011)).toEqual([]);
  });

  test('still resends a reported gap after a late progress report', () => {
    const progress = started();
    sendAll(progress);
    for (const received of [100, 100, 100, 200]) {
      progress.chunksReceived(last, received, 2_001);
      sendAll(progress, 2_001);
    }
    progress.expire(2_001 + options.retransmitMsInitial);
    expect(sendAll(progress)).toEqual([200, 300, 400]);
  });

  test('restarts if the follower has lost the chunks that it received', () => {
    const progress = started();
    sendAll(progress);
    progress.chunksReceived(last, 700, 2_001);
    sendAll(progress);
    progress.chunksReceived(last, 0, 2_500);
    expect(sendAll(progress, 2_500)).toEqual([0, 100, 200]);
  });

  test("ignores progress reports for another snapshot or beyond the snapshot's size", () => {
    const progress = started();
    sendAll(progress);
    progress.chunksReceived({ ...last, index: i(49) }, 100, 2_001);
    progress.chunksReceived(last, 1_001, 2_001);
    expect(sendAll(progress)).toEqual([]);
  });

  test('ends on an acknowledgement, but not on a rejection', () => {
    const progress = started();
    progress.rejected(i(12), i(3), 2_001);
    expect(progress.state.kind).toBe('snapshot');
    progress.accepted(i(50), true, 2_100);
    expect(progress).toMatchObject({ match: 50, next: 51, state: { kind: 'replicate' } });
  });

  test('does not end on a stale acknowledgement of a compacted index', () => {
    const progress = started();
    progress.accepted(i(12), false, 2_001);
    expect(progress).toMatchObject({ match: 12, state: { kind: 'snapshot' } });
  });

  test('keeps acknowledged progress when a stale heartbeat response arrives', () => {
    const progress = replicating();
    progress.snapshotStarted(snapshot(10));
    progress.accepted(i(last.index + 2), false, 1_000);
    progress.heartbeatAnswered({ sequence: 1, sentAt: 500, lastIndex: last.index }, 1_010);
    expect(progress).toMatchObject({ match: last.index + 2, next: last.index + 3, state: { kind: 'probe' } });
  });

  test('detects a lost acknowledgement from a heartbeat response, and verifies it with an append', () => {
    const progress = started();
    progress.heartbeatAnswered({ sequence: 1, sentAt: 2_100, lastIndex: i(49) }, 2_101);
    expect(progress.state.kind).toBe('snapshot');
    progress.heartbeatAnswered({ sequence: 2, sentAt: 2_200, lastIndex: i(50) }, 2_201);
    expect(progress).toMatchObject({ match: 11, next: 51, canSend: true, state: { kind: 'probe' } });
  });

  test('is retried when no response arrives', () => {
    const progress = started();
    sendAll(progress);
    expect(progress.retransmitAt).toBe(2_000 + options.snapshotRetryMs);
    progress.expire(progress.retransmitAt);
    expect(progress).toMatchObject({ next: 12, canSend: true, state: { kind: 'probe' } });
  });

  test('resumes immediately when a new connection to the follower opens', () => {
    const progress = started();
    sendAll(progress);
    progress.chunksReceived(last, 100, 2_001);
    sendAll(progress);
    progress.reachable(2_100);
    expect(sendAll(progress, 2_100)).toEqual([100, 200, 300]);
  });
});

test('replication to a paused follower resumes when it responds to a heartbeat', () => {
  const progress = replicating();
  progress.appendSent(i(12), 10, i(0), 2_000);
  progress.pause();
  expect(progress).toMatchObject({ canSend: false, retransmitAt: never, next: 12 });
  progress.heartbeatAnswered({ sequence: 1, sentAt: 2_250, lastIndex: i(12) }, 2_251);
  expect(progress).toMatchObject({ canSend: true, next: 12 });
});

describe('a new connection to a follower', () => {
  test('triggers a heartbeat and resends unacknowledged messages', () => {
    const probe = new Progress(i(11), options, 0);
    probe.appendSent(i(10), 0, i(0), 0);
    probe.reachable(50);
    expect(probe).toMatchObject({ canSend: true, next: 11, heartbeatAt: 50 });
  });

  test('does not disturb healthy replication', () => {
    const progress = replicating();
    progress.appendSent(i(12), 10, i(0), 2_000);
    progress.reachable(2_001);
    expect(progress).toMatchObject({ next: 13, heartbeatAt: 2_001, state: { kind: 'replicate' } });
  });
});

test('sending beyond the in-flight window violates an invariant', () => {
  const inflight = new Inflight(10, 1);
  inflight.add({ last: i(1), bytes: 5, at: 0 });
  expect(() => inflight.add({ last: i(2), bytes: 5, at: 0 })).toThrow('beyond the window');
  inflight.freeTo(i(1));
  expect(inflight.isFull).toBe(false);
  expect(inflight.oldest).toBeUndefined();
});
