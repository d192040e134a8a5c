/** Voters learn of each other's writes at heartbeat pace, so that they can refuse a disk that was rolled back by seconds. */
import { expect, test } from 'vitest';
import type { AppendRequest, HeartbeatRequest } from '../../../../raft/core/messages.ts';
import { toLogIndex, toTerm } from '../../../../raft/core/types.ts';
import { WRITE_REPORTS } from '../../../../raft/limits.ts';
import { configuration, diskOf, id } from './network.ts';
import { at, command, Solo } from './solo.ts';

const envelope = { from: id(2), to: id(1), term: toTerm(2) };
const heartbeat = (sequence: number): HeartbeatRequest => ({
  ...envelope,
  kind: 'heartbeat-request',
  commit: toLogIndex(0),
  sequence,
});
const append: AppendRequest = {
  ...envelope,
  kind: 'append-request',
  prev: at(1, 1),
  entries: [command(2, 2)],
  commit: toLogIndex(1),
};

/** Replica 1 after it has written an entry of leader 2. */
function follower(members = configuration([1, 2, 3, 4], [5])): Solo {
  const solo = new Solo(diskOf([1], members));
  solo.receive(append);
  solo.forget();
  return solo;
}

/** Delivers the next heartbeat after `ms`, and returns the ids of the replicas that are sent a response. */
function answered(solo: Solo, sequence: number, ms = 250): readonly number[] {
  solo.forget();
  solo.now += ms;
  solo.receive(heartbeat(sequence));
  return solo.of('heartbeat-response').map(({ to }) => to);
}

test('after a disk write, heartbeat responses go to all voters several times, but to no learner', () => {
  const solo = follower();
  for (let round = 1; round <= WRITE_REPORTS; round++) expect(answered(solo, round)).toEqual([2, 3, 4]);
  expect(answered(solo, WRITE_REPORTS + 1)).toEqual([2]);
  solo.receive({ ...append, prev: at(2, 2), entries: [command(2, 3)] });
  expect(answered(solo, WRITE_REPORTS + 2)).toEqual([2, 3, 4]);
});

test('responses to read heartbeats are not broadcast to all voters', () => {
  const solo = follower();
  expect(answered(solo, 1)).toEqual([2, 3, 4]);
  for (let round = 2; round < 100; round++) expect(answered(solo, round, 1)).toEqual([2]);
});

test('a learner responds only to its leader', () => {
  expect(answered(follower(configuration([2, 3, 4], [1])), 1)).toEqual([2]);
});
