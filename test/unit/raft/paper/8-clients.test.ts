/**
 * Raft paper, section 8: client interaction, with the read index of the thesis (6.4). Each test quotes the sentence
 * that it checks.
 */
import { describe, expect, test } from 'vitest';
import { toLogIndex } from '../../../../raft/core/types.ts';
import { configuration, diskOf, ids, Network } from '../core/network.ts';
import { at, Solo, THREE } from '../core/solo.ts';

const i = toLogIndex;

/** The leader of term 2. `committed`: its no-op at index 2 is committed. */
function leading({ committed = true, members = THREE } = {}): Solo {
  const solo = Solo.leader(diskOf([1], members));
  if (committed) for (const from of [2, 3]) acknowledge(solo, from, 2);
  solo.forget();
  return solo;
}

function acknowledge(solo: Solo, from: number, match: number): void {
  solo.receive({ kind: 'append-accepted', from, term: 2, match: i(match) });
}

function answer(solo: Solo, from: number, sequence: number, term = 2): void {
  solo.receive({ kind: 'heartbeat-response', from, term, sequence, lastIndex: i(2) });
}

/** The number of the last heartbeat round. */
const round = (solo: Solo): number => Math.max(...solo.of('heartbeat-request').map((m) => m.sequence));

// "If the client's first choice is not the leader, that server will reject the client's request and supply information
// about the most recent leader it has heard from."
test('a follower rejects reads and writes, and names the leader if it knows one', () => {
  const solo = new Solo();
  expect(solo.propose('x')).toEqual({ kind: 'not-leader', leader: null });
  solo.receive({ kind: 'heartbeat-request', from: 2, term: 1, commit: i(1), sequence: 1 });
  expect(solo.propose('x')).toEqual({ kind: 'not-leader', leader: 2 });
  expect(solo.readIndex()).toEqual({ kind: 'not-leader', leader: 2 });
  expect(solo.core.status.last).toEqual(at(1, 1));
});

// "Raft handles this by having each leader commit a blank no-op entry into the log at the start of its term."
test('a new leader commits entries of earlier terms without waiting for a command', () => {
  const network = new Network();
  for (const n of [1, 2, 3]) network.add(n, diskOf([1, 1, 1], THREE));
  const leader = network.elect();
  expect(network.status(leader)).toMatchObject({ commit: 4, last: at(2, 4) });
  expect(network.node(leader).applied.at(-1)).toBe('4:noop@2');
});

// "... a leader must have the latest information on which entries are committed ... at the start of its term, it may not
// know which those are. To find out, it needs to commit an entry from its term."
test('a read waits until the leader has committed an entry in its current term', () => {
  const solo = leading({ committed: false });
  solo.advance(250);
  const earlier = round(solo);
  solo.readIndex();
  for (const from of [2, 3]) answer(solo, from, earlier);
  expect(solo.reads).toEqual([]);
  acknowledge(solo, 2, 2);
  answer(solo, 2, round(solo));
  expect(solo.reads).toEqual([{ id: 1, kind: 'confirmed', index: 2 }]);
});

// "Second, a leader must check whether it has been deposed before processing a read-only request ... Raft handles this by
// having the leader exchange heartbeat messages with a majority of the cluster before responding to read-only requests."
describe('a read', () => {
  test('is confirmed by a quorum in a heartbeat round that started after the request', () => {
    const solo = leading();
    expect(solo.readIndex()).toEqual({ kind: 'pending', id: 1 });
    expect(solo.of('heartbeat-request').map((m) => m.to)).toEqual([2, 3]);
    expect(solo.reads).toEqual([]);
    answer(solo, 3, round(solo));
    expect(solo.reads).toEqual([{ id: 1, kind: 'confirmed', index: 2 }]);
  });

  test('is not confirmed by late or duplicate responses to an earlier heartbeat round', () => {
    const solo = leading();
    solo.advance(250);
    const earlier = round(solo);
    solo.readIndex();
    for (const from of [2, 3, 2, 3]) answer(solo, from, earlier);
    expect(solo.reads).toEqual([]);
    answer(solo, 2, round(solo));
    expect(solo.reads).toHaveLength(1);
  });

  test('is confirmed by a later heartbeat when its own round is lost', () => {
    const solo = leading();
    solo.readIndex();
    solo.advance(250);
    answer(solo, 2, round(solo));
    expect(solo.reads).toEqual([{ id: 1, kind: 'confirmed', index: 2 }]);
  });

  test('ignores learners, and needs both majorities in a joint configuration', () => {
    const solo = leading({ members: configuration([1, 2, 3], [4, 5, 6]) });
    const target = { voters: ids(1, 4, 5), learners: ids(6) };
    expect(solo.core.changeConfiguration(target, solo.now)).toMatchObject({ kind: 'appended' });
    solo.drain();
    solo.readIndex();
    const sequence = round(solo);
    for (const from of [6, 2, 3]) answer(solo, from, sequence);
    expect(solo.reads).toEqual([]);
    answer(solo, 4, sequence);
    expect(solo.reads).toHaveLength(1);
  });

  test('uses the commit index from the start of its heartbeat round', () => {
    const solo = leading();
    solo.readIndex();
    const sequence = round(solo);
    solo.propose('x');
    acknowledge(solo, 2, 3);
    expect(solo.core.status.commit).toBe(3);
    answer(solo, 3, sequence);
    expect(solo.reads).toEqual([{ id: 1, kind: 'confirmed', index: 2 }]);
  });

  test('is served immediately by a single voter once its no-op entry is durable', () => {
    const solo = new Solo(diskOf([1], configuration([1])));
    solo.holdsDisk = true;
    solo.advance(0);
    solo.release();
    expect(solo.core.status.role).toBe('leader');
    solo.readIndex();
    expect(solo.reads).toEqual([]);
    solo.release();
    expect(solo.reads).toEqual([{ id: 1, kind: 'confirmed', index: 2 }]);
  });
});

describe('pending reads', () => {
  test('share the next heartbeat round, with one round in flight at a time', () => {
    const solo = leading();
    solo.readIndex();
    const first = round(solo);
    for (let n = 0; n < 3; n++) solo.readIndex();
    expect(round(solo)).toBe(first);
    answer(solo, 2, first);
    expect(solo.reads.map(({ id }) => id)).toEqual([1]);
    expect(round(solo)).toBe(first + 1);
    answer(solo, 2, first + 1);
    expect(solo.reads.map(({ id }) => id)).toEqual([1, 2, 3, 4]);
  });

  test('each fail exactly once when leadership is lost', () => {
    const solo = leading();
    solo.readIndex();
    solo.readIndex();
    answer(solo, 3, 0, 9);
    expect(solo.core.status.role).toBe('follower');
    expect(solo.reads).toEqual([
      { id: 1, kind: 'lost' },
      { id: 2, kind: 'lost' },
    ]);
    answer(solo, 2, round(solo));
    expect(solo.reads).toHaveLength(2);
  });

  test('fail when a quorum stops responding', () => {
    const solo = leading();
    solo.readIndex();
    solo.advance(2_000);
    expect(solo.reads).toEqual([{ id: 1, kind: 'lost' }]);
  });
});
