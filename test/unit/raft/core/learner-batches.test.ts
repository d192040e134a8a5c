/** The option `batchesForLearners`: replicas 1 to 3 vote, and 4 learns. */
import { expect, test } from 'vitest';
import { HEARTBEAT_MS } from '../../../../raft/limits.ts';
import { configuration, diskOf, Network } from './network.ts';

function settled() {
  const network = new Network({ batchesForLearners: true });
  for (const n of [1, 2, 3, 4]) network.add(n, diskOf([1], configuration([1, 2, 3], [4])));
  network.elect(1);
  network.run(100);
  network.sent = [];
  return network;
}

const requestSizes = (network: Network) =>
  network.sent.flatMap((one) => (one.kind === 'append-request' && one.to === 4 ? [one.entries.length] : []));
const hasApplied = (network: Network, text: string) =>
  network.node(4).applied.at(-1)?.includes(text) === true;

test('an entry reaches a learner in one request, and only when it is committed', () => {
  const network = settled();
  network.partition([1], [2, 3]);
  network.propose(1, 'lease');
  network.run(500);
  expect(requestSizes(network)).toEqual([]);
  network.heal();
  network.run(1_000);
  expect(hasApplied(network, 'lease')).toBe(true);
  expect(requestSizes(network)).toEqual([1]);
});

test('a slow learner gets the following entries in one batch, without duplicates', () => {
  const network = settled();
  network.delays = ({ from }) => [from === 4 ? 150 : 1];
  for (let count = 1; count <= 10; count++) {
    network.propose(1, `lease ${count}`);
    network.run(10);
  }
  network.run(1_000);
  expect(hasApplied(network, 'lease 10')).toBe(true);
  expect(requestSizes(network)).toEqual([1, 9]);
});

test('a lost append to a learner is resent after a heartbeat interval', () => {
  const network = settled();
  network.isolate(4);
  network.propose(1, 'lease');
  network.run(10);
  network.heal();
  network.run(HEARTBEAT_MS);
  expect(hasApplied(network, 'lease')).toBe(true);
});

test('a learner that is promoted gets the entries that need its acknowledgement', () => {
  const network = settled();
  network.isolate(3);
  network.change(1, [1, 4], [2, 3]);
  network.run(100);
  expect(network.status(4).configuration).toEqual(configuration([1, 4], [2, 3]));
  expect(network.status(1).commit).toBe(network.status(1).last.index);
});
