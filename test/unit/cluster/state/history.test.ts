import { describe, expect, it } from 'vitest';
import { periodsAt, periodsOver } from '../../../../src/cluster/state/history.ts';
import { leaseKey, toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import {
  acquireCommand,
  cluster,
  configOf,
  HOUR_MS,
  node,
  type Replica,
} from '../../../support/samples/cluster-state.ts';

const at = toClusterTime;
const OTHER = configOf('{"Network":"10.6.0.0/16"}');

function release(replica: Replica, n: number, time: number): void {
  const lease = [...replica.state.leases.values()].find(({ nodeId }) => nodeId === node(n));
  if (lease === undefined) throw new Error(`host ${n} holds nothing`);
  replica.expect('released', { kind: 'release', time: at(time), nodeId: node(n), subnet: leaseKey(lease) });
}

describe('the history of configurations', () => {
  it('records the change, time and author, and keeps the newest 32 revisions', () => {
    const replica = cluster(2);
    const config = configOf('{"Network":"10.5.0.0/16"}');
    expect(replica.state.history.configs).toEqual([{ revision: 1, time: 0, by: node(1), config }]);
    for (let revision = 1; revision <= 40; revision++)
      replica.expect('config-set', {
        kind: 'set-config',
        time: at(revision),
        expectedRevision: revision,
        config: revision % 2 === 1 ? OTHER : config,
        moveLeases: false,
        by: node(2),
      });
    const { configs } = replica.state.history;
    expect(configs).toHaveLength(32);
    expect(configs.at(0)).toMatchObject({ revision: 10 });
    expect(configs.at(-1)).toEqual({ revision: 41, time: 40, by: node(2), config });
  });
  it('does not record rejected or identical configurations', () => {
    const replica = cluster(1);
    const before = replica.state.history;
    const set = { kind: 'set-config', expectedRevision: 9, config: OTHER, moveLeases: false } as const;
    expect(replica.refused(set)).toBe('config-changed');
    replica.expect('config-set', { ...set, config: replica.state.config });
    expect(replica.state.history).toEqual(before);
  });
});

describe("the history of a subnet's holders", () => {
  it('returns the host that held the subnet at a given time, under the name it had then', () => {
    const replica = cluster(3);
    const subnet = leaseKey(replica.expect('acquired', acquireCommand(2, { time: at(10) })).lease);
    release(replica, 2, 20);
    replica.expect('acquired', acquireCommand(3, { time: at(30), wanted: subnet }));
    expect(periodsOver(replica.state.history, subnet)).toEqual([
      { subnet, nodeId: node(3), name: 'host-3', from: 30, until: null },
      { subnet, nodeId: node(2), name: 'host-2', from: 10, until: 20 },
    ]);
    expect(periodsOver(replica.state.history, toCidr('10.5.0.0/16'))).toHaveLength(2);
    expect(periodsOver(replica.state.history, toCidr('10.5.9.0/24'))).toEqual([]);
    const holder = (time: number) =>
      periodsAt(replica.state.history, time)
        .map(({ name }) => name)
        .join();
    expect([9, 10, 19, 20].map(holder)).toEqual(['', 'host-2', 'host-2', '']);
    expect([29, 30, 1_000].map(holder)).toEqual(['', 'host-3', 'host-3']);
  });
  it('keeps one entry while the lease is renewed, absent or draining', () => {
    const replica = cluster(3);
    const { lease } = replica.expect('acquired', acquireCommand(2, { time: at(10) }));
    const subnet = leaseKey(lease);
    replica.expect('renewed', { kind: 'renew', time: at(HOUR_MS), nodeId: node(2), subnet });
    replica.apply({ kind: 'mark-absent', time: at(100 * HOUR_MS), subnets: [subnet] });
    replica.apply({ kind: 'member-remove', time: at(101 * HOUR_MS), nodeId: node(2), keepsLease: true });
    expect(replica.state.history.tenures).toEqual([
      { subnet, nodeId: node(2), name: 'host-2', from: 10, until: null },
    ]);
  });
  it('keeps the last eight holders per subnet, and always the current one', () => {
    const replica = cluster(3);
    const kept = replica.expect('acquired', acquireCommand(3, { time: at(1) })).lease;
    const wanted = toCidr('10.5.7.0/24');
    for (let i = 1; i <= 20; i++) {
      replica.expect('acquired', acquireCommand(2, { time: at(10 * i), requestId: `acquire-${i}`, wanted }));
      release(replica, 2, 10 * i + 5);
    }
    const { tenures } = replica.state.history;
    expect(tenures.filter(({ subnet }) => subnet === wanted).map(({ from }) => from)).toEqual(
      [13, 14, 15, 16, 17, 18, 19, 20].map((i) => 10 * i),
    );
    expect(tenures[0]).toMatchObject({ subnet: kept.subnet, from: 1, until: null });
  });
});
