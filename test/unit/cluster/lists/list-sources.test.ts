import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import {
  DIRECT_LEARNERS_MAX,
  DirectSources,
  PolledSources,
  REBALANCE_MS,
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

/** The polls of one of 100 learners, whose share is voter 3. */
function learnerAmongMany() {
  const configuration = { voters: [1, 2, 3], learners: Array.from({ length: 100 }, (_, place) => place + 4) };
  const sources = new PolledSources();
  const halted = new Set<number>();
  const polls = (connected: readonly number[], leader: number | null, nowMs = 0) => {
    const replica = Object({
      id: 5,
      raft: { leader, configuration },
      isConnectedAndWritable: (id: number) => !halted.has(id),
    });
    return Object.fromEntries(sources.update(replica, new Set(connected.map(toReplicaId)), nowMs));
  };
  return { sources, halted, polls };
}

test('a learner among many keeps its voter while the others return, and moves to its share much later', () => {
  const { sources, polls } = learnerAmongMany();
  for (const connected of [[1], [1, 2], [1, 2, 3]]) expect(polls(connected, 1)).toEqual({ 1: 'full' });
  expect(polls([1, 2, 3], 1, REBALANCE_MS)).toEqual({ 1: 'full' });
  expect(polls([1, 2, 3], 1, sources.nextChangeMs(REBALANCE_MS))).toEqual({ 3: 'full' });
});

test('a learner among many replaces a voter that it has lost, or that cannot write', () => {
  const { halted, polls } = learnerAmongMany();
  expect(polls([1, 2, 3], 1)).toEqual({ 3: 'full' });
  expect(polls([1, 2], 1)).toEqual({ 2: 'full' });
  halted.add(2);
  expect(polls([1, 2], 1)).toEqual({ 1: 'full' });
  halted.add(1);
  expect(polls([1, 2], null)).toEqual({ 1: 'full', 2: 'full' });
});

test('a learner among many polls the other voters while it has no leader, at first on standby', () => {
  const { sources, polls } = learnerAmongMany();
  expect(polls([1], null)).toEqual({ 1: 'full' });
  expect(polls([1, 2], null)).toEqual({ 1: 'full', 2: 'standby' });
  expect(sources.nextChangeMs(0)).toBe(3_000);
  expect(polls([1, 2], null, 3_000)).toEqual({ 1: 'full', 2: 'full' });
  expect(polls([1, 2], 2, 4_000)).toEqual({ 1: 'full' });
  expect(polls([1, 2], null, 5_000)).toEqual({ 1: 'full', 2: 'standby' });
});
