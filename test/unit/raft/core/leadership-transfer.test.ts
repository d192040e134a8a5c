/** Leadership transfer in its rare cases. Its usual course, its deadline and its refusals are in test/unit/raft/golden. */
import { describe, expect, test } from 'vitest';
import { toLogIndex } from '../../../../raft/core/types.ts';
import { diskOf, id, Network } from './network.ts';
import { at, Solo, THREE } from './solo.ts';

const i = toLogIndex;

describe('a leadership transfer', () => {
  test('resends its request if it is lost', () => {
    const network = Network.voters(3);
    network.elect(1);
    let lost = 0;
    network.delays = (m) => (m.kind === 'timeout-now' && lost++ < 1 ? [] : [1]);
    network.core(1).transferLeadership(id(2), network.now);
    network.drain(1);
    expect(network.runUntil(() => network.leader() === 2, 900)).toBe(true);
    expect(lost).toBe(2);
  });

  test('blocks membership changes from starting', () => {
    const network = Network.voters(3);
    network.elect(1);
    network.core(1).transferLeadership(id(2), network.now);
    expect(network.change(1, [1, 2])).toEqual({ kind: 'in-progress' });
  });

  test('excludes a second transfer, and ends when leadership is lost', () => {
    const solo = Solo.leader(diskOf([1], THREE));
    expect(solo.transferTo(2)).toEqual({ kind: 'started' });
    expect(solo.transferTo(3)).toEqual({ kind: 'in-progress' });
    solo.receive({ kind: 'heartbeat-response', from: 2, term: 9, sequence: 0, lastIndex: i(1) });
    expect(solo.transferTo(2)).toEqual({ kind: 'not-leader', leader: null });
  });
});

describe('the request to campaign', () => {
  const follower = (): Solo => {
    const solo = new Solo(diskOf([1], THREE));
    solo.receive({ kind: 'heartbeat-request', from: 2, term: 2, commit: i(0), sequence: 1 });
    solo.forget();
    return solo;
  };

  test('is accepted from the leader', () => {
    const solo = follower();
    solo.receive({ kind: 'timeout-now', from: 2, term: 2 });
    expect(solo.of('vote-request')).toMatchObject([
      { to: 2, term: 3, transfer: true, last: at(1, 1) },
      { to: 3, term: 3, transfer: true },
    ]);
  });

  test.each([
    ['from a voter that is not the leader', 3, 2],
    ['from an earlier term', 2, 1],
    ['from a later term with no known leader', 3, 3],
  ])('is ignored %s', (_, from, term) => {
    const solo = follower();
    solo.receive({ kind: 'timeout-now', from, term });
    expect(solo.of('vote-request')).toEqual([]);
    expect(solo.core.status).toMatchObject({ role: 'follower', term: 2, leader: 2 });
  });

  test('falls back to pre-votes if the election that it started fails', () => {
    const solo = follower();
    solo.receive({ kind: 'timeout-now', from: 2, term: 2 });
    for (const from of [2, 3]) solo.receive({ kind: 'vote-response', from, term: 3, granted: false });
    solo.forget();
    solo.timeOut();
    expect(solo.of('vote-request')).toEqual([]);
  });
});
