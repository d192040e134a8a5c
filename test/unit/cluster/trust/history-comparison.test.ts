import { expect, test } from 'vitest';
import type { HistoryPosition } from '../../../../src/cluster/rpc/history-protocol.ts';
import { compareHistories, type Verdict } from '../../../../src/cluster/trust/history-comparison.ts';

function at(index: number, more: Partial<HistoryPosition> = {}): HistoryPosition {
  const indexes = { lastIndex: index, stateIndex: index, appliedIndex: index };
  return { term: 5, isLeader: false, isOnlyVoter: false, digest: `state ${index}`, ...indexes, ...more };
}

test.each<[string, Verdict, HistoryPosition]>([
  ['the same state', 'same', at(10)],
  ['the same state after an election', 'same', at(10, { appliedIndex: 11, lastIndex: 11 })],
  ['another state at the same index', 'diverged', at(10, { digest: 'other' })],
  ['no command where this host has one', 'diverged', at(9, { appliedIndex: 10, lastIndex: 10 })],
  ['a lagging follower', 'undecided', at(7)],
  ['a leader that is ahead', 'undecided', at(12, { isLeader: true })],
  ['a deposed leader', 'undecided', at(7, { isLeader: true, term: 4 })],
  ['a new leader that has yet to apply its log', 'undecided', at(7, { isLeader: true, lastIndex: 10 })],
  ['a leader without a committed entry', 'diverged', at(9, { isLeader: true })],
  ['an only voter without a committed entry', 'diverged', at(9, { isOnlyVoter: true, term: 2 })],
])('a comparison that finds %s gives "%s"', (_, verdict, position) => {
  expect(compareHistories(at(10), { position, sender: 'member' }, at(10))).toBe(verdict);
});

test('entries that are committed during the request are no divergence', () => {
  const voter = { isOnlyVoter: true };
  expect(compareHistories(at(9), { position: at(10, voter), sender: 'member' }, at(11))).toBe('undecided');
  expect(compareHistories(at(9, voter), { position: at(10), sender: 'member' }, at(11, voter))).toBe(
    'undecided',
  );
});

test('a host that does not know the sender has diverged only if it is as far as the sender', () => {
  expect(compareHistories(at(10), { position: at(4), sender: 'unknown' }, at(10))).toBe('undecided');
  expect(compareHistories(at(10), { position: at(20), sender: 'unknown' }, at(10))).toBe('diverged');
});
