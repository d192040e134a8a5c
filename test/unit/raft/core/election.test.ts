import { describe, expect, test } from 'vitest';
import { decideVote, type Voter } from '../../../../raft/core/election.ts';
import type { PreVoteRequest, VoteRequest } from '../../../../raft/core/messages.ts';
import { toTerm } from '../../../../raft/core/types.ts';
import { id } from './network.ts';
import { at, Solo } from './solo.ts';

const voter = (changes: Partial<Voter> = {}): Voter => ({
  term: toTerm(5),
  vote: null,
  last: at(4, 10),
  leaderIsAlive: false,
  mayVote: true,
  isStoringVote: false,
  ...changes,
});
const vote = (term: number, last = at(4, 10), transfer = false): VoteRequest => ({
  kind: 'vote-request',
  from: id(2),
  to: id(1),
  term: toTerm(term),
  last,
  transfer,
});
const preVote = (nextTerm: number, last = at(4, 10)): PreVoteRequest => ({
  kind: 'pre-vote-request',
  from: id(2),
  to: id(1),
  term: toTerm(nextTerm - 1),
  nextTerm: toTerm(nextTerm),
  last,
});

describe('the decision on a vote request', () => {
  test.each([
    ['for a later term', voter(), vote(6), 'granted'],
    ['for the same term, before any vote', voter(), vote(5), 'granted'],
    ['repeated by the same candidate', voter({ vote: id(2) }), vote(5), 'granted'],
    ['for a later term, after a vote for another candidate', voter({ vote: id(3) }), vote(6), 'granted'],
    ['from a second candidate in the same term', voter({ vote: id(3) }), vote(5), 'rejected'],
    ['for an earlier term', voter(), vote(4), 'rejected'],
    ['for an earlier term while a leader is alive', voter({ leaderIsAlive: true }), vote(4), 'rejected'],
    ['for a later term while a leader is alive', voter({ leaderIsAlive: true }), vote(9), 'ignored'],
    [
      'repeated by the same candidate with a shorter log',
      voter({ vote: id(2) }),
      vote(5, at(4, 9)),
      'rejected',
    ],
  ])('%s', (_, state, request, decision) => {
    expect(decideVote(state, request)).toBe(decision);
  });
});

describe('the decision on a pre-vote request', () => {
  test.each([
    ['for a later term', voter(), preVote(6), 'granted'],
    ['regardless of the vote in the current term', voter({ vote: id(3) }), preVote(6), 'granted'],
    ['while a vote is being stored', voter({ isStoringVote: true }), preVote(6), 'rejected'],
    ['for the current term', voter(), preVote(5), 'rejected'],
    ['while a leader is alive', voter({ leaderIsAlive: true }), preVote(9), 'rejected'],
  ])('%s', (_, state, request, decision) => {
    expect(decideVote(state, request)).toBe(decision);
  });
});

test('a candidate that receives nothing and repeats its request does not keep a voter from campaigning', () => {
  const solo = new Solo();
  for (let repeats = 0; repeats < 8; repeats++) {
    solo.receive(vote(5));
    solo.advance(250);
  }
  expect(solo.of('vote-response')[0]).toMatchObject({ granted: true });
  expect(solo.of('pre-vote-request')).not.toEqual([]);
});
