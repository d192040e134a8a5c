/**
 * Raft paper, section 7: log compaction. Each test quotes the sentence that it checks. The rules for chunks (figure 13)
 * are in test/unit/raft/core/snapshot-assembly.test.ts.
 */
import { describe, expect, test } from 'vitest';
import { type Snapshot, toLogIndex } from '../../../../raft/core/types.ts';
import { configuration, digest, diskOf, Network, text } from '../core/network.ts';
import { at, command, Solo, THREE } from '../core/solo.ts';

const i = toLogIndex;
const snapshotAt = (term: number, index: number): Snapshot => {
  const data = text('["state"]');
  const configurationThere = configuration([1, 2, 3], [4]);
  return { meta: { last: at(term, index), configuration: configurationThere }, data, digest: digest(data) };
};
/** A chunk that holds the whole snapshot. */
const send = ({ meta, data, digest: whole }: Snapshot) =>
  ({
    kind: 'snapshot-chunk',
    from: 2,
    term: 5,
    meta,
    size: data.length,
    digest: whole,
    offset: 0,
    data,
  }) as const;

// "Usually the snapshot will contain new information not already in the recipient's log. In this case, the follower
// discards its entire log; it is all superseded by the snapshot."
describe("a snapshot that is ahead of the follower's log", () => {
  test.each([
    ['when it is ahead of the whole log', [1, 1, 1], 9, null],
    ['when it conflicts with the end of the log', [1, 1, 1, 2, 2, 2], 4, 5],
  ])('replaces the log and is acknowledged once durable: %s', (_, terms, index, truncateFrom) => {
    const solo = new Solo(diskOf(terms, THREE));
    solo.holdsDisk = true;
    solo.receive(send(snapshotAt(3, index)));
    expect(solo.restored).toEqual([snapshotAt(3, index)]);
    expect(solo.core.status).toMatchObject({
      commit: index,
      applied: index,
      last: at(3, index),
      configuration: configuration([1, 2, 3], [4]),
    });
    expect(solo.held).toMatchObject([
      { snapshot: { meta: { last: { index } } }, compactTo: index, truncateFrom, entries: [] },
    ]);
    expect(solo.of('append-accepted')).toEqual([]);
    solo.release();
    expect(solo.of('append-accepted')).toMatchObject([{ match: index }]);
    solo.receive({
      kind: 'append-request',
      from: 2,
      term: 5,
      prev: at(3, index),
      entries: [command(5, index + 1)],
      commit: i(index + 1),
    });
    expect(solo.applied).toEqual([`${index + 1}:5/${index + 1}@5`]);
  });
});

// "If instead the follower receives a snapshot that describes a prefix of its log (due to retransmission or by mistake),
// then log entries covered by the snapshot are deleted but entries following the snapshot are still valid and must be
// retained."
describe("a snapshot that covers a prefix of the follower's log", () => {
  test('keeps the later entries and advances the commit index', () => {
    const solo = new Solo(diskOf([1, 1, 3, 3, 3], THREE));
    solo.receive(send(snapshotAt(3, 3)));
    expect(solo.restored).toEqual([]);
    expect(solo.core.status).toMatchObject({ commit: 3, last: at(3, 5) });
    expect(solo.applied).toHaveLength(3);
    expect(solo.of('append-accepted')).toMatchObject([{ match: 3 }]);
  });

  test('is ignored if it is below the commit index', () => {
    const solo = new Solo(diskOf([1, 1, 3, 3, 3], THREE));
    solo.receive(send(snapshotAt(3, 4)));
    solo.forget();
    solo.receive(send(snapshotAt(1, 2)));
    expect(solo.core.status.commit).toBe(4);
    expect(solo.of('append-accepted')).toMatchObject([{ match: 4 }]);
  });
});

// "Each server takes snapshots independently, covering just the committed entries in its log."
// "To support cluster membership changes, the snapshot also includes the latest configuration in the log as of last
// included index."
describe('a locally taken snapshot', () => {
  function applied(): Solo {
    const solo = new Solo(diskOf([1, 1, 1, 1, 1, 1], THREE), { trailingEntries: 2 });
    solo.receive({ kind: 'append-request', from: 2, term: 1, prev: at(1, 6), entries: [], commit: i(5) });
    solo.forget();
    return solo;
  }

  test('covers the applied entries, keeps the trailing entries, and is persisted', () => {
    const solo = applied();
    const meta = solo.core.snapshotMeta();
    expect(meta).toEqual({ last: at(1, 5), configuration: THREE });
    solo.core.compact({ meta, data: text('1'), digest: digest(text('1')) });
    solo.drain();
    expect(solo.persisted).toMatchObject([
      { snapshot: { meta }, compactTo: 3, truncateFrom: null, entries: [] },
    ]);
    expect(solo.core.status).toMatchObject({ commit: 5, last: at(1, 6), configuration: THREE });
  });

  test('violates an invariant if it covers unapplied entries', () => {
    const solo = applied();
    const meta = { last: at(1, 6), configuration: THREE };
    expect(() => solo.core.compact({ meta, data: text(''), digest: digest(text('')) })).toThrow(
      'ahead of applied',
    );
  });
});

// "... the leader must occasionally send snapshots to followers that lag behind. This happens when the leader has already
// discarded the next log entry that it needs to send to a follower."
describe('a follower that needs compacted entries', () => {
  function lagging(): Network {
    const network = Network.voters(3, { trailingEntries: 2, laggingEntries: 2, snapshotRetryMs: 1_000 });
    network.elect(1);
    network.isolate(3);
    network.run(3_000);
    for (let n = 0; n < 20; n++) network.propose(1, `x${n}`);
    network.run(100);
    network.compact(1);
    network.propose(1, 'y');
    network.run(100);
    return network;
  }
  const caughtUp = (network: Network): boolean =>
    network.node(3).applied.join() === network.node(1).applied.join();

  test('receives the snapshot and resumes replication after it', () => {
    const network = lagging();
    expect(network.sent.some((m) => m.kind === 'snapshot-chunk')).toBe(false);
    network.heal();
    expect(network.runUntil(() => caughtUp(network), 1_000)).toBe(true);
    expect(network.sent.filter((m) => m.kind === 'snapshot-chunk')).toHaveLength(1);
    expect(network.node(3).disk.snapshot).not.toBeNull();
    expect(network.leader()).toBe(1);
  });

  test('receives the snapshot again if it is lost', () => {
    const network = lagging();
    let lost = 0;
    network.delays = (m) => (m.kind === 'snapshot-chunk' && lost++ < 2 ? [] : [1]);
    network.heal();
    expect(network.runUntil(() => caughtUp(network), 5_000)).toBe(true);
    expect(lost).toBe(3);
  });

  test('is sent no snapshot while it is not responding', () => {
    const network = lagging();
    network.run(30_000);
    expect(network.sent.some((m) => m.kind === 'snapshot-chunk')).toBe(false);
  });
});
