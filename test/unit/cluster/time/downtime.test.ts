import { describe, expect, it } from 'vitest';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import {
  afterDowntime,
  bestReading,
  type ClockReading,
  readingSince,
} from '../../../../src/cluster/time/downtime.ts';
import { acquireCommand, cluster, DAY_MS, HOUR_MS } from '../../../support/samples/cluster-state.ts';

const YEAR_MS = 365 * DAY_MS;
const at = toClusterTime;

describe('the time since a checkpoint', () => {
  const then = { time: at(1_000), wallMs: 50 * YEAR_MS, boot: { id: 'first', uptimeMs: 500 } };
  const readAfter = (wallMs: number, id: string, uptimeMs: number): ClockReading =>
    readingSince(then, { wallMs: then.wallMs + wallMs, boot: { id, uptimeMs } });

  it.each([0, HOUR_MS, YEAR_MS, -YEAR_MS])(
    'ignores a wall clock that moved by %d ms within one boot',
    (ms) => {
      expect(readAfter(ms, 'first', 800)).toEqual({ time: 1_300, basis: 'measured' });
    },
  );

  it('is estimated from the wall clock after a reboot, or if the uptime decreased', () => {
    const expected = { time: 1_000 + DAY_MS, basis: 'estimated' };
    expect([readAfter(DAY_MS, 'second', 800), readAfter(DAY_MS, 'first', 100)]).toEqual([expected, expected]);
  });

  it.each([-1, -YEAR_MS, YEAR_MS, Number.NaN])('is unknown after a reboot that seems to take %d ms', (ms) => {
    expect(readAfter(ms, 'second', 800)).toEqual({ time: 1_000, basis: 'minimum' });
  });
});

it('prefers the latest measurement, then the earliest estimate, then the latest minimum', () => {
  const pair = (basis: ClockReading['basis'], time: number): ClockReading[] => [
    { basis, time: at(time + 1) },
    { basis, time: at(time) },
  ];
  const [measured, estimated, minimum] = [pair('measured', 10), pair('estimated', 20), pair('minimum', 5)];
  expect(bestReading([...minimum, ...estimated, ...measured]).time).toBe(11);
  expect(bestReading([...minimum, ...estimated]).time).toBe(20);
  expect(bestReading(minimum).time).toBe(6);
});

it('a recovered lease keeps its remaining lifetime, and cluster time never decreases', () => {
  const replica = cluster(1);
  const { lease } = replica.expect('acquired', acquireCommand(1, { time: at(5) }));
  const { time, leases } = afterDowntime(replica.state, at(5 + YEAR_MS));
  expect([time, ...leases.values()]).toEqual([
    5 + YEAR_MS,
    { ...lease, expiresAt: lease.expiresAt + YEAR_MS },
  ]);
  expect(afterDowntime(replica.state, at(0))).toEqual(replica.state);
});
