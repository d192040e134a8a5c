import { expect, test } from 'vitest';
import { toCidr } from '../../../src/net/cidr.ts';
import { toIp } from '../../../src/net/ip.ts';
import type { PathSetup, PathTarget } from '../../../src/path/path-setup.ts';
import { PathTable, type Probe } from '../../../src/path/path-table.ts';

const subnet = toCidr('10.5.2.0/24');
const none: PathSetup = { possible: false, wanted: false, reason: 'it is not asked' };

function target(via: string): PathTarget {
  return { subnet, direct: { possible: true, via: toIp(via), mtu: 1500 }, tunnel: none };
}

test('the MTU is probed again after the peer has moved to another address', () => {
  const table = new PathTable(() => 0.5, 0);
  let nowMs = 0;
  const untilLong = (): Probe => {
    for (; nowMs < 60_000; nowMs += 50)
      for (const probe of table.step(nowMs).probes) {
        if (probe.length !== null) return probe;
        table.answered(probe.id, nowMs);
      }
    throw new Error('no long probe was sent');
  };
  table.setTargets([target('10.99.1.12')], new Map(), nowMs);
  const unanswered = untilLong();
  table.setTargets([target('10.99.1.13')], new Map(), nowMs);
  expect(untilLong().id).not.toBe(unanswered.id);
});
