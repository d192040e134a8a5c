/** The option `learnerTimeoutMs`: replica 1 is the only voter, and 2 learns. */
import { expect, test } from 'vitest';
import { configuration, diskOf, Network } from './network.ts';

test.each([
  [{}, 1],
  [{ learnerTimeoutMs: 5_000 }, null],
])('with the options %j, a learner that is cut off reports the leader %s', (options, leader) => {
  const network = new Network(options);
  for (const n of [1, 2]) network.add(n, diskOf([1], configuration([1], [2])));
  const reported = () => network.node(2).core?.status.leader;
  network.run(20_000);
  network.partition([1], [2]);
  network.run(3_000);
  expect(reported()).toBe(1);
  network.run(3_000);
  expect(reported()).toBe(leader);
  network.heal();
  network.run(2_000);
  expect(reported()).toBe(1);
});
