import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import { DIRECT_LEARNERS_MAX, DirectSources } from '../../../../src/cluster/lists/list-sources.ts';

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
