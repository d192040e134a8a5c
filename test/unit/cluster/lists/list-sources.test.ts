import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import {
  DIRECT_LEARNERS_MAX,
  DirectSources,
  peersToPoll,
} from '../../../../src/cluster/lists/list-sources.ts';

test.each([
  [DIRECT_LEARNERS_MAX, DIRECT_LEARNERS_MAX - 1],
  [DIRECT_LEARNERS_MAX + 1, 0],
])(
  'one of %i learners without a voter dials %i others, after the voters have had their time',
  (count, dialled) => {
    const learners = Array.from({ length: count }, (_, place) => toReplicaId(place + 2));
    const replica = Object({ id: 2, raft: { leader: null, configuration: { voters: [1], learners } } });
    const sources = new DirectSources();
    const counts = [0, 1_000].map((nowMs) => sources.update(replica, new Set(), () => [], nowMs).length);
    expect(counts).toEqual([0, dialled]);
  },
);

test.each([
  ['keeps its voter while the others return', [1, 2], [1], 1],
  ['moves to its share once all voters are back', [1, 2, 3], [1], 3],
  ['replaces a voter that it has lost', [1, 2], [3], 2],
])('a learner among many %s', (_, connected, polled, chosen) => {
  const learners = Array.from({ length: 100 }, (_, place) => place + 4);
  const raft = { leader: 1, configuration: { voters: [1, 2, 3], learners } };
  const replica = Object({ id: 5, raft, hears: () => true });
  const peers = peersToPoll(replica, new Set(connected.map(toReplicaId)), (peer) => polled.includes(peer));
  expect([...peers]).toEqual([chosen]);
});
