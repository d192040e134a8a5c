/** The metrics of a running agent. */

import { readdirSync, statfsSync } from 'node:fs';
import { expect, test, vi } from 'vitest';
import { toLogIndex } from '../../../../../raft/core/types.ts';
import { scrape } from '../../../../../src/agent/operations/reports/metrics.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { becomes } from '../../../../support/eventually.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { configOf, node } from '../../../../support/samples/cluster-state.ts';
import { DOWN, leaseOf, plantPath, present, useSpiedCluster } from '../spied-cluster.ts';

let a: TestHost;
let b: TestHost;

useSpiedCluster(['a', 'b'], (hosts) => {
  ({ a, b } = hosts);
});

/** The values by series, without the prefix `tsflannel_`. */
async function samples(): Promise<Record<string, number | undefined>> {
  const lines = (await scrape(a.agent)).matchAll(/^(?:tsflannel_)?([^#\s]\S*) (\S+)$/gm);
  return Object.fromEntries([...lines].map(([, series, value]) => [series, Number(value)]));
}

const shows = (expected: Record<string, number | undefined>) => becomes('the metrics', samples, expected);
const lagOfB = (): string => `raft_peer_lag_entries{node="${b.agent.cluster.nodeId}",peer="b"}`;

test('count the members, leases, free subnets and conntrack entries', async () => {
  await shows({
    members: 2,
    'leases{state="active"}': 2,
    'leases{state="absent"}': 0,
    'leases{state="draining"}': 0,
    'subnets_free{family="ipv4"}': 253,
    'subnets_free{family="ipv6"}': undefined,
    raft_failure_tolerance: 0,
    [lagOfB()]: 0,
    conntrack_entries: 0,
    conntrack_entries_limit: 262_144,
  });
  const isLastIndex = async () => (await samples())['raft_last_index'] === replicaOf(a).raft.last.index;
  await becomes('the last index is shown', isLastIndex, true);
});

test('count a reserved subnet once, in its own family, and leases by state', async () => {
  const state = present(replicaOf(a).state);
  const absent = { ...leaseOf(b), state: 'absent' } as const;
  const leases = new Map(state.leases).set(b.subnet, absent);
  const reserved = [a.subnet, toCidr('10.6.0.0/24'), toCidr('fd05:0:0:1::/64'), toCidr('fd05:0:0:2::/64')];
  const reservations = new Map(reserved.map((subnet, at) => [subnet, node(at)]));
  const config = configOf('{"Network": "10.5.0.0/16", "EnableIPv6": true, "IPv6Network": "fd05::/56"}');
  vi.spyOn(replicaOf(a), 'state', 'get').mockReturnValue({ ...state, leases, reservations, config });
  await shows({
    'leases{state="active"}': 1,
    'leases{state="absent"}': 1,
    'subnets_free{family="ipv4"}': 252,
    'subnets_free{family="ipv6"}': 253,
  });
});

test('show the space on the disk, and how long the certificate is overdue', async () => {
  const { blocks, bsize } = statfsSync(a.dataDir);
  const values = await shows({ disk_size_bytes: blocks * bsize, certificate_overdue_seconds: 0 });
  expect(values['disk_free_bytes']).toBeGreaterThan(0);

  vi.spyOn(Date, 'now').mockReturnValue(present(values['certificate_expiry_timestamp_seconds']) * 1_000);
  // A leader would renew the certificate at once.
  vi.spyOn(replicaOf(a).credentials, 'certify').mockReturnValue(null);
  expect((await samples())['certificate_overdue_seconds']).toBeGreaterThan(86_400);
});

test('show a Docker without the subnet, even before it has a container', async () => {
  await shows({ docker_has_subnet: 1 });
  a.docker.removeNetwork('bridge');
  await shows({ docker_has_subnet: 0 });
  a.connectDocker();
});

test('count a path that has never replied as unreachable, once its time to start is over', async () => {
  const series = `peer_unreachable{node="${b.agent.cluster.nodeId}",peer="b"}`;
  plantPath(a, b.subnet, { ...DOWN, state: 'unproven', since: new Date() });
  await shows({ [series]: undefined });
  plantPath(a, b.subnet, { since: new Date(0) });
  await shows({ [series]: 1 });
});

test('show how many entries a follower lacks', async () => {
  const replica = replicaOf(a);
  const progress = [...replica.progress()];
  const behind = (entries: number) =>
    new Map(
      progress.map(([id, each]) => [id, { ...each, match: toLogIndex(replica.raft.last.index - entries) }]),
    );
  vi.spyOn(replica, 'progress').mockImplementation(() => behind(2));
  await shows({ [lagOfB()]: 2 });
  vi.spyOn(replica, 'progress').mockImplementation(() => behind(-1));
  await shows({ [lagOfB()]: 0 });
});

test("pass on the counters of the agent's parts, with times in seconds", async () => {
  const { dataPlane } = a.agent.network;
  const { backups } = a.agent.cluster;
  const { names } = a.agent.extras;
  const { stats } = dataPlane.reconciler;
  const repairs = new Map([['route', 8]]);
  vi.spyOn(present(backups), 'ageMs', 'get').mockReturnValue(1_500);
  vi.spyOn(present(names), 'questions', 'get').mockReturnValue({ answered: 3, passedOn: 4 });
  vi.spyOn(dataPlane.paths, 'switches', 'get').mockReturnValue(5);
  vi.spyOn(dataPlane.reconciler, 'stats', 'get').mockReturnValue({
    ...stats,
    passes: 6,
    passSeconds: 7,
    repairs,
  });
  const firewall = Object.assign(dataPlane.firewallCounters, { repairs: 9 });
  const values = await samples();
  expect(values).toMatchObject({
    backup_age_seconds: 1.5,
    path_switches_total: 5,
    reconciler_pass_duration_seconds_count: 6,
    reconciler_pass_duration_seconds_sum: 7,
    firewall_repairs_total: firewall.repairs,
  });
  const valuesOf = (name: string) =>
    Object.entries(values).flatMap(([key, value]) => (key.startsWith(name) ? value : []));
  expect(valuesOf('dns_questions_total')).toEqual([3, 4]);
  expect(valuesOf('reconciler_repairs_total')).toEqual([8]);
  expect(Number.isInteger(values['firewall_pass_duration_seconds_count'])).toBe(true);
});

test('describe the process in base units', async () => {
  const memory = { ...process.memoryUsage(), rss: 50, heapUsed: 20 };
  vi.spyOn(process, 'cpuUsage').mockReturnValue({ user: 1_500_000, system: 500_000 });
  vi.spyOn(process, 'memoryUsage').mockReturnValue(memory);
  vi.spyOn(performance, 'eventLoopUtilization').mockReturnValue({ active: 3_000, idle: 1, utilization: 1 });
  const isOwnCount = async () =>
    (await samples())['process_open_fds'] === readdirSync('/proc/self/fd').length - 1;
  await becomes('the count of descriptors is right', isOwnCount, true);
  const values = await shows({
    process_cpu_seconds_total: 2,
    process_resident_memory_bytes: 50,
    process_start_time_seconds: performance.timeOrigin / 1_000,
  });
  const ofNode = Object.entries(values).filter(([series]) => series.startsWith('nodejs_'));
  expect(ofNode.map(([, value]) => value)).toEqual([20, 3]);
});

test('leave out what is unknown without a replica or a backup', async () => {
  vi.spyOn(a.agent.cluster, 'replica', 'get').mockReturnValue(null);
  vi.spyOn(a.agent.extras, 'names', 'get').mockReturnValue(undefined);
  vi.spyOn(present(a.agent.cluster.backups), 'ageMs', 'get').mockReturnValue(null);
  const values = await shows({
    raft_running: 0,
    raft_last_index: undefined,
    members: undefined,
    backup_age_seconds: undefined,
  });
  expect(
    Object.entries(values).flatMap(([series, value]) => (series.startsWith('dns_') ? value : [])),
  ).toEqual([0, 0]);
});
