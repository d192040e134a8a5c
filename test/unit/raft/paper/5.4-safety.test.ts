/**
 * Raft paper, section 5.4: safety. Each test quotes the sentence that it checks. Figures 7 and 8 are replayed in
 * test/unit/raft/golden.
 */
import { describe, expect, test } from 'vitest';
import { toLogIndex, toTerm } from '../../../../raft/core/types.ts';
import { configuration, diskOf, Network } from '../core/network.ts';
import { at, Solo, THREE } from '../core/solo.ts';

const i = toLogIndex;

// "The RPC includes information about the candidate's log, and the voter denies its vote if its own log is more up-to-date
// than that of the candidate."
// "If the logs have last entries with different terms, then the log with the later term is more up-to-date. If the logs
// end with the same term, then whichever log is longer is more up-to-date."
describe('a voter whose log ends in (2, 3)', () => {
  test.each([
    [at(2, 3), true],
    [at(2, 4), true],
    [at(3, 1), true],
    [at(2, 2), false],
    [at(1, 9), false],
  ])('responds to a candidate whose log ends in %j with granted = %s', (last, granted) => {
    const solo = new Solo(diskOf([1, 1, 2], THREE));
    solo.receive({ kind: 'pre-vote-request', from: 2, term: 3, nextTerm: toTerm(4), last });
    solo.receive({ kind: 'vote-request', from: 2, term: 4, last, transfer: false });
    expect(solo.of('pre-vote-response')).toMatchObject([{ granted }]);
    expect(solo.of('vote-response')).toMatchObject([{ granted }]);
  });
});

// "Raft uses the voting process to prevent a candidate from winning an election unless its log contains all committed
// entries."
test('a replica that lacks a committed entry is not elected, however often it tries', () => {
  const network = Network.voters(3);
  const leader = network.elect(1);
  network.isolate(3);
  network.propose(leader, 'x');
  network.run(100);
  network.heal();
  network.partition([3], [1]);
  network.crash(1);
  for (let n = 0; n < 5; n++) network.campaign(3);
  expect(network.elect()).toBe(2);
  expect(network.node(2).applied.some((e) => e.includes(':x@'))).toBe(true);
});

// "... log entries retain their original term numbers when a leader replicates entries from previous terms."
test('a leader replicates entries of earlier terms with their original terms', () => {
  const leader = Solo.leader(diskOf([1, 1, 4, 4, 6], THREE, 7));
  leader.forget();
  leader.receive({ kind: 'append-rejected', from: 2, term: 8, rejected: i(5), hint: at(1, 1) });
  expect(leader.of('append-request')).toMatchObject([
    { to: 2, prev: at(1, 1), entries: [{ term: 1 }, { term: 4 }, { term: 4 }, { term: 6 }, { term: 8 }] },
  ]);
});

// "Raft never commits log entries from previous terms by counting replicas. Only log entries from the leader's current
// term are committed by counting replicas."
test('an entry of an earlier term is not committed merely because a majority stores it', () => {
  const leader = Solo.leader(diskOf([1, 2], configuration([1, 2, 3, 4, 5]), 3));
  for (const from of [2, 3, 4, 5]) leader.receive({ kind: 'append-accepted', from, term: 4, match: i(2) });
  expect(leader.core.status.commit).toBe(0);
  for (const from of [2, 3]) leader.receive({ kind: 'append-accepted', from, term: 4, match: i(3) });
  expect(leader.core.status.commit).toBe(3);
});
