/** The option `manyLearnersHeartbeatMs`: replicas 1 to 3 vote, and the others learn. */
import { expect, test } from 'vitest';
import type { RaftOptions } from '../../../../raft/index.ts';
import { configuration, diskOf, Network } from './network.ts';

const SLOW = { manyLearnersHeartbeatMs: 3_000 };

function settled(count: number, options: Partial<RaftOptions>): Network {
  const learners = Array.from({ length: count }, (_, place) => 4 + place);
  const network = new Network({ batchesForLearners: true, learnerTimeoutMs: 5_000, ...options });
  for (const n of [1, 2, 3, ...learners]) network.add(n, diskOf([1], configuration([1, 2, 3], learners)));
  network.elect(1);
  network.run(100);
  network.sent = [];
  return network;
}

function heartbeatReceivers({ sent }: Network): readonly number[] {
  return sent.filter(({ kind }) => kind === 'heartbeat-request').map(({ to }) => to);
}

test.each([
  { learners: 32, options: SLOW, heartbeats: 6 },
  { learners: 33, options: SLOW, heartbeats: 2 },
  { learners: 33, options: {}, heartbeats: 6 },
])(
  'one of $learners learners gets $heartbeats heartbeats in 6 s with $options',
  ({ learners, options, heartbeats }) => {
    const network = settled(learners, options);
    network.run(6_000);
    const receivers = heartbeatReceivers(network);
    expect(receivers.filter((to) => to === 4)).toHaveLength(heartbeats);
    expect(receivers.filter((to) => to === 2)).toHaveLength(24);
    expect(network.status(4).leader).toBe(1);
  },
);

test("many learners are spread evenly over the voters' rounds, and still get each entry at once", () => {
  const network = settled(36, SLOW);
  for (let round = 0; round < 12; round++) {
    network.sent = [];
    network.propose(1, `lease ${round}`);
    network.run(250);
    expect(heartbeatReceivers(network).filter((to) => to > 3)).toHaveLength(3);
    expect(network.node(4).applied.at(-1)).toContain(`lease ${round}`);
  }
});

test('one of many learners gets an entry once, although its response takes a second', () => {
  const network = settled(33, SLOW);
  network.delays = ({ from }) => [from === 4 ? 1_000 : 1];
  network.propose(1, 'lease');
  network.run(4_000);
  expect(network.sent.filter(({ kind, to }) => kind === 'append-request' && to === 4)).toHaveLength(1);
});
