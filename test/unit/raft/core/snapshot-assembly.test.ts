/**
 * How a follower receives a snapshot in chunks: what it accepts, what it keeps, and what it verifies before it installs
 * the snapshot.
 */
import { describe, expect, test } from 'vitest';
import { type Snapshot, toLogIndex } from '../../../../raft/core/types.ts';
import { configuration, digest, diskOf, text } from './network.ts';
import { at, Solo, THREE } from './solo.ts';

const BYTES = text('0123456789');

function snapshotAt(index: number, data = BYTES): Snapshot {
  return {
    meta: { last: at(2, index), configuration: configuration([1, 2, 3]) },
    data,
    digest: digest(data),
  };
}

interface Piece {
  readonly snapshot?: Snapshot;
  readonly from?: number;
  readonly term?: number;
  readonly size?: number;
}

function receive(solo: Solo, start: number, end: number, piece: Piece = {}): void {
  const { snapshot = snapshotAt(9), from = 2, term = 3 } = piece;
  const { meta, data, digest: whole } = snapshot;
  const size = piece.size ?? data.length;
  const chunk = data.subarray(start, end);
  solo.receive({ kind: 'snapshot-chunk', from, term, meta, size, digest: whole, offset: start, data: chunk });
}

const follower = (): Solo => new Solo(diskOf([1], THREE));
const received = (solo: Solo): number[] => solo.of('snapshot-received').map((m) => m.received);

describe('received snapshot chunks', () => {
  test('are assembled into a snapshot that is installed and acknowledged', () => {
    const solo = follower();
    receive(solo, 0, 4);
    receive(solo, 4, 8);
    expect(received(solo)).toEqual([4, 8]);
    expect(solo.restored).toEqual([]);
    receive(solo, 8, 10);
    expect(solo.restored).toEqual([snapshotAt(9)]);
    expect(solo.of('append-accepted')).toMatchObject([{ match: 9 }]);
  });

  test('are ignored if duplicate or after a gap, and the response reports the progress', () => {
    const solo = follower();
    receive(solo, 0, 4);
    receive(solo, 0, 4);
    receive(solo, 8, 10);
    receive(solo, 2, 8);
    expect(received(solo)).toEqual([4, 4, 4, 4]);
    receive(solo, 4, 10);
    expect(solo.restored).toHaveLength(1);
  });

  test('of the same snapshot may come from the next leader', () => {
    const solo = follower();
    receive(solo, 0, 4);
    receive(solo, 4, 8, { from: 3, term: 4 });
    receive(solo, 8, 10, { from: 3, term: 4 });
    expect(solo.restored).toHaveLength(1);
  });

  test('of a newer snapshot replace a partial one, and late chunks of the older one are ignored', () => {
    const solo = follower();
    receive(solo, 0, 4);
    receive(solo, 0, 4, { snapshot: snapshotAt(12) });
    receive(solo, 4, 8);
    expect(received(solo)).toEqual([4, 4, 0]);
    receive(solo, 4, 10, { snapshot: snapshotAt(12) });
    expect(solo.restored).toEqual([snapshotAt(12)]);
  });

  test('of an older snapshot are accepted from a newer leader', () => {
    const solo = follower();
    receive(solo, 0, 4, { snapshot: snapshotAt(12) });
    receive(solo, 0, 10, { from: 3, term: 4 });
    expect(solo.restored).toEqual([snapshotAt(9)]);
  });

  test('are all discarded if the digest does not match', () => {
    const solo = follower();
    const wrong = { ...snapshotAt(9), digest: digest(text('other')) };
    receive(solo, 0, 6, { snapshot: wrong });
    receive(solo, 6, 10, { snapshot: wrong });
    expect(solo.restored).toEqual([]);
    expect(received(solo)).toEqual([6, 0]);
    receive(solo, 0, 10);
    expect(solo.restored).toHaveLength(1);
  });

  test.each([
    ['a size above the limit', 0, 4, { size: 2 ** 40 }],
    ['more data than the declared size', 0, 10, { size: 5 }],
    ['no data for a non-empty snapshot', 0, 0, {}],
  ])('with %s are ignored', (_, start, end, piece) => {
    const solo = follower();
    receive(solo, start, end, piece);
    expect(solo.sent).toEqual([]);
    expect(solo.core.status.term).toBe(1);
  });

  test('are discarded if the log catches up first', () => {
    const solo = new Solo(diskOf([1, 2, 2], THREE));
    const snapshot = { ...snapshotAt(3), meta: { ...snapshotAt(3).meta, last: at(2, 4) } };
    receive(solo, 0, 4, { snapshot });
    solo.receive({
      kind: 'append-request',
      from: 2,
      term: 3,
      prev: at(2, 3),
      entries: [{ ...at(2, 4), kind: 'noop' }],
      commit: toLogIndex(4),
    });
    receive(solo, 4, 10, { snapshot });
    expect(solo.restored).toEqual([]);
    expect(solo.of('append-accepted').at(-1)).toMatchObject({ match: 4 });
  });
});
