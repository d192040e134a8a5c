import { describe, expect, it, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import { type RpcAnswer, refused } from '../../../../src/cluster/rpc/rpc.ts';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { ClusterClock } from '../../../../src/cluster/time/cluster-clock.ts';
import type { ClockReading } from '../../../../src/cluster/time/downtime.ts';
import { EXIT, userError } from '../../../../src/lib/errors.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { acquireCommand, cluster } from '../../../support/samples/cluster-state.ts';
import { useFakeTime } from '../fixtures.ts';

useFakeTime();

const signal = new AbortController().signal;
const OLD_VERSION = refused(userError('not-understood', EXIT.failed, 'Not understood.', 'Upgrade.'));
const LOG_TIME = 100;
const STAMP = 7_000;

function reading(basis: ClockReading['basis'], time: number): ClockReading & { readonly kind: 'clock' } {
  return { kind: 'clock', basis, time: toClusterTime(time) };
}

/** The clock of replica 1. Replicas 1 to 3 vote, and 4 is a learner. Commands are stamped with STAMP. */
function clockOf(own: ClockReading, leader: number, answers: Readonly<Record<number, RpcAnswer>>) {
  const replica = cluster(4);
  replica.expect('acquired', acquireCommand(1, { time: toClusterTime(LOG_TIME) }));
  const { log, events } = recordingLog();
  const configuration = { voters: [1, 2, 3].map(toReplicaId), outgoing: [], learners: [toReplicaId(4)] };
  const clock = new ClusterClock(
    {
      id: toReplicaId(1),
      state: replica.state,
      raft: { leader: toReplicaId(leader), configuration },
      ask: async (to) => answers[to],
      propose: async (proposal) => {
        const result = replica.apply({ ...proposal, time: toClusterTime(STAMP) });
        return { kind: 'applied', index: 9, result };
      },
    },
    own,
    log,
  );
  return { clock, events, replica };
}

describe('the clock of a leader', () => {
  it('adopts the time of a voter that kept running, but not that of a learner', async () => {
    const answers = { 2: OLD_VERSION, 3: reading('measured', 500), 4: reading('measured', 900) };
    const { clock } = clockOf(reading('estimated', 90_000), 1, answers);
    expect(await clock.leaderTime()).toBe(500);
    vi.advanceTimersByTime(20);
    expect(clock.reading).toEqual({ time: 520, basis: 'measured' });
  });

  it('is never behind the latest timestamp in the log', async () => {
    const { clock } = clockOf(reading('estimated', 900), 1, { 2: reading('measured', 1) });
    expect(await clock.leaderTime()).toBe(LOG_TIME);
  });

  it('warns if no voter knows the downtime', async () => {
    const { clock, events } = clockOf(reading('minimum', 200), 1, { 2: reading('minimum', 300) });
    expect(await clock.leaderTime()).toBe(300);
    expect(JSON.stringify(events)).toContain('downtime-unknown');
  });
});

describe('the clock of a follower', () => {
  it.each([200, 90_000])("is corrected from %d to the leader's time", async (time) => {
    const { clock } = clockOf(reading('estimated', time), 2, { 2: reading('measured', 500) });
    expect(await clock.synchronize(signal)).toBe(true);
    expect(clock.reading).toEqual({ time: 500, basis: 'measured' });
  });

  it('waits until the leader has consulted the voters', async () => {
    const { clock } = clockOf(reading('measured', 200), 2, { 2: reading('estimated', 90_000) });
    expect([await clock.synchronize(signal), clock.reading.time]).toEqual([false, 200]);
  });
});
