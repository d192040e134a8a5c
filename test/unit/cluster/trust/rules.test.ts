import { describe, expect, test } from 'vitest';
import { toLogIndex, toTerm } from '../../../../raft/core/types.ts';
import type { Message } from '../../../../raft/index.ts';
import { counts, countsAsVoter, type Roles, verdictOnLearner } from '../../../../src/cluster/trust/rules.ts';
import { VoteTurns } from '../../../../src/cluster/trust/vote-turns.ts';
import { cluster, member, node } from '../../../support/samples/cluster-state.ts';
import { configuration, id, ids } from '../../raft/core/network.ts';
import { at } from '../../raft/core/solo.ts';

const BOUND = 4;
const UNBOUND = 5;
const UNKNOWN = 9;
const members = new Map(
  [1, 2, 3, BOUND, UNBOUND].map((n) => [node(n), member(n, { wantsVoter: n === BOUND ? false : null })]),
);
const STOPPING = ['rollback', 'removal', 'copy', 'history', 'newer-epoch'] as const;

/** What host 1 knows. */
function roles(voters: readonly number[], changes: Partial<Roles> = {}): Roles {
  const learners = [1, 2, 3, BOUND, UNBOUND].filter((n) => !voters.includes(n));
  const state = { ...cluster(1).state, members };
  return {
    self: id(1),
    configuration: configuration(voters, learners),
    leader: null,
    known: [],
    proven: [],
    state,
    ...changes,
  };
}

describe('a voter is', () => {
  test('a host that the log lists, that has proved the CA key, or that leads while it commits its own demotion', () => {
    const candidates = ids(2, 3, BOUND, UNBOUND);
    const joint = { configuration: configuration([1, 2], [3, BOUND, UNBOUND], [1, 3]) };
    expect(candidates.filter((peer) => countsAsVoter(roles([], joint), peer))).toEqual([2, 3]);
    expect(
      candidates.filter((peer) => countsAsVoter(roles([1], { proven: ids(BOUND), leader: id(2) }), peer)),
    ).toEqual([2, BOUND]);
  });

  test('a host in cluster.json, but only until the log has reached this host', () => {
    const known = ids(UNBOUND);
    expect(
      countsAsVoter(roles([], { known, configuration: configuration([2], [UNBOUND]) }), id(UNBOUND)),
    ).toBe(true);
    expect(countsAsVoter(roles([2], { known }), id(UNBOUND))).toBe(false);
  });
});

test.each([
  { host: 'one of three voters', voters: [1, 2, 3], stopping: [2] },
  { host: 'a learner of an only voter', voters: [2], stopping: [2] },
  { host: 'an only voter', voters: [1], stopping: [2, UNBOUND, UNKNOWN] },
])('$host is stopped by the hosts $stopping', ({ voters, stopping }) => {
  for (const statement of STOPPING)
    expect(ids(2, BOUND, UNBOUND, UNKNOWN).filter((peer) => counts(statement, roles(voters), peer))).toEqual(
      stopping,
    );
});

test('an only voter is not stopped by a listed learner whose record it has not applied yet', () => {
  expect(counts('rollback', roles([1], { state: cluster(1).state }), id(BOUND))).toBe(false);
});

test('an only voter is not stopped by a learner that has just removed itself', () => {
  const state = { ...cluster(1).state, nextReplicaId: id(BOUND + 1) };
  const afterRemoval = roles([1], { state, configuration: configuration([1]) });
  for (const statement of STOPPING) expect(counts(statement, afterRemoval, id(BOUND))).toBe(false);
});

test('the last voter is no only voter while the outgoing voters still vote', () => {
  const shrinking = roles([], { configuration: configuration([1], [2, 3, BOUND, UNBOUND], [1, 2, 3]) });
  for (const statement of [...STOPPING, 'own-address'] as const)
    expect(ids(2, UNBOUND, UNKNOWN).filter((peer) => counts(statement, shrinking, peer))).toEqual([2]);
});

test('only an only voter learns its address from a learner', () => {
  expect(counts('own-address', roles([1]), id(BOUND))).toBe(true);
  expect(counts('own-address', roles([1, 2, 3]), id(UNBOUND))).toBe(false);
  expect(counts('own-address', roles([2]), id(UNBOUND))).toBe(false);
});

describe('a host that is not known to be a voter', () => {
  const envelope = { from: id(BOUND), to: id(1), term: toTerm(4) };
  const vote: Message = { kind: 'vote-request', ...envelope, last: at(3, 9), transfer: true };
  const leaderless = { leader: null, last: at(3, 9) };

  test('never leads, even a host without a leader', () => {
    const heartbeat: Message = { kind: 'heartbeat-request', ...envelope, commit: toLogIndex(9), sequence: 1 };
    expect(verdictOnLearner(heartbeat, leaderless)).toBe('ignore');
  });

  test('gets a vote only from a host without a leader, and in a term that a leader would catch up with', () => {
    expect(verdictOnLearner(vote, leaderless)).toBe('in-turn');
    expect(verdictOnLearner(vote, { ...leaderless, leader: id(2) })).toBe('ignore');
    expect(verdictOnLearner({ ...vote, term: toTerm(1_004) }, leaderless)).toBe('ignore');
  });

  test('leaves the known voters ever more time, and uses up no turn of another candidate', () => {
    const turns = new VoteTurns();
    const seconds = Array.from({ length: 200 }, (_, second) => second);
    expect(seconds.filter((second) => turns.take(id(BOUND), second * 1_000))).toEqual([
      5, 15, 35, 75, 135, 195,
    ]);
    expect(turns.take(id(UNBOUND), 200_000)).toBe(true);
    turns.reset();
    expect(turns.take(id(BOUND), 5_000)).toBe(true);
  });
});
