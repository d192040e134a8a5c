/**
 * Changes to a running cluster: its network is changed while containers talk, hosts move to other subnets and
 * back, subnets are reserved and taken, a host is renamed, and the history is read. Each test continues with the
 * cluster of the one before. Host a votes; b and c are learners. Halfway their clocks are set wrong, which must not matter.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { ChangedConfig, LeaseEntry, LeasePeriodEntry } from '../../../src/api/answers.ts';
import type { RunOptions } from '../../support/command.ts';
import { becomes, passes, readOnce, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  type Cluster,
  configFile,
  containers,
  directPaths,
  fourHosts,
  type Hosts,
  type Named,
  routed,
  routeHas,
  startCluster,
  unrouted,
} from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { orderedPairs, reaches, startTraffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

let hosts: Hosts;
let cluster: Cluster;
let box: Named<Container>;
let first: Readonly<Record<string, string>>;
let begun = '';

useLab(async (lab) => {
  hosts = await fourHosts(lab);
  const { a, b, c } = hosts;
  cluster = await startCluster([a, b, c], ['--peers', a.address]);
  box = await containers(lab, cluster.agents);
  await directPaths(cluster.agents);
  first = Object.fromEntries(cluster.agents.map((agent) => [agent.host.name, agent.subnet]));
});

const agent = (name: string): Agent => cluster.agent(name);

function set(network: object, ...more: readonly string[]): readonly string[] {
  return ['config', 'set', configFile(hosts.a, network), ...more];
}

/** Options that shift the wall clock of an agent. The monotonic clock stays right. */
function clock(shiftMs: number): RunOptions {
  const path = join(hosts.a.directory, 'clock.mjs');
  writeFileSync(
    path,
    `const True = Date;
     globalThis.Date = class extends True {
       constructor(...given) { given.length === 0 ? super(Date.now()) : super(...given); }
       static now() { return True.now() + Number(process.env.CLOCK_SHIFT_MS); }
     };`,
  );
  return { env: { NODE_OPTIONS: `--import=${path}`, CLOCK_SHIFT_MS: `${shiftMs}` } };
}

const YEAR_MS = 365 * 86_400_000;

const leases = (name = 'a'): Promise<readonly LeaseEntry[]> => agent(name).leases();

/** Waits until this host lists a lease with these fields. */
async function hasLease(name: string, fields: object): Promise<void> {
  await becomes(
    `the leases on ${name}`,
    () => leases(name),
    expect.arrayContaining([expect.objectContaining(fields)]),
  );
}

/** Waits until the routes between all hosts use this device. */
async function allBy(device: string): Promise<void> {
  for (const [from, to] of orderedPairs(cluster.agents))
    await routeHas(from.host, to.subnet, `dev ${device}`);
}

async function allHaveMtu(mtu: string): Promise<void> {
  await until(`MTU ${mtu} in every subnet.env`, () =>
    cluster.agents.every((one) => one.subnetEnv()?.['FLANNEL_MTU'] === mtu),
  );
}

async function allReach(): Promise<void> {
  for (const [from, to] of orderedPairs(['a', 'b', 'c'])) await reaches(box(from), box(to).address);
}

describe('changing the configuration of a running network', () => {
  test('switches every host from host-gw to VXLAN and to another VNI without an agent restart', async () => {
    const traffic = await startTraffic([[box('b'), box('c')]]);
    const changed = await agent('a').json<ChangedConfig>(
      set({ Network: '10.5.0.0/16', Backend: { Type: 'vxlan' } }),
    );
    expect(changed).toMatchObject({ revision: 2, moved: [] });
    await allBy('flannel.1');
    await allHaveMtu('1450');
    expect(await traffic.lost(), 'while the backend changed').toBe(0);
    await agent('a').json(
      set({ Network: '10.5.0.0/16', Backend: { Type: 'vxlan', VNI: 7, DirectRouting: true } }),
    );
    await allBy('eth0');
    for (const one of cluster.agents) {
      await passes(`${one.host.name} has the new device alone`, async () =>
        expect(await one.host.ip('-brief link show type vxlan')).toMatch(/^flannel\.7\b.*\n$/),
      );
    }
    await allReach();
  });

  test('can be rolled back', async () => {
    expect(await agent('a').json(['config', 'rollback', '1'])).toMatchObject({ revision: 4 });
    await allHaveMtu('1500');
    await allReach();
  });
});

describe('a host that has to move to another subnet', () => {
  test('keeps its containers reachable in the old subnet until its bridge has moved', async () => {
    begun = new Date().toISOString();
    const traffic = await startTraffic([[box('b'), box('a')]]);
    const network = { Network: '10.5.0.0/16', SubnetMin: '10.5.2.0' };
    const { moved } = await agent('a').json<ChangedConfig>(set(network, '--yes'));
    expect(moved).toMatchObject([{ node: { name: 'a' }, subnets: [first['a']] }]);
    await until('subnet.env has another subnet', async () => agent('a').subnet !== first['a']);
    await routed(cluster.agents);
    await hasLease('a', { subnet: first['a'] ?? '', nodeName: 'a', state: 'draining' });
    await allReach();
    expect(await traffic.lost(), 'while it moved').toBe(0);
    await hosts.a.ip('link delete docker0');
    await until(
      'the old lease is given back',
      async () => !(await leases()).some(({ subnet }) => subnet === first['a']),
    );
    for (const host of [hosts.b, hosts.c]) await unrouted(host, first['a'] ?? '');
  });

  test('is recorded in the history, which shows the holder of a subnet at any time', async () => {
    await agent('c').prints(
      ['leases', '--history', first['a'] ?? ''],
      [{ nodeName: 'a', until: expect.any(String) }],
    );
    const before = await readOnce(agent('c').json<LeasePeriodEntry[]>(['leases', '--at', begun]));
    expect(before.map(({ subnet, nodeName }) => [nodeName, subnet]).sort()).toEqual(
      Object.entries(first).sort(),
    );
  });
});

test('a renamed host has its new name on all hosts, even if its clock says 1970', async () => {
  await agent('c').restart(['--name', 'carol'], clock(-Date.now()));
  for (const name of ['a', 'b']) await agent(name).hasMembers(['a', 'b', 'carol']);
});

test('a host whose lease is released moves to another subnet', async () => {
  const subnet = first['c'] ?? '';
  expect(await agent('a').json(['lease', 'release', subnet, '--yes'])).toMatchObject({ lease: 'active' });
  // The host moves although its subnet.env and its bridge still have the subnet that it lost.
  await until('another subnet', async () => agent('c').subnet !== subnet);
  // The subnet can be reserved for another host, so c has not taken it again.
  await agent('a').json(['lease', 'reserve', subnet, 'b']);
});

test('without a quorum the history can still be read', async () => {
  await agent('a').stop();
  const history = await readOnce(agent('b').json<LeasePeriodEntry[]>(['leases', '--history', '10.5.0.0/16']));
  expect(history.length).toBeGreaterThan(3);
  expect(await agent('b').json<object[]>(['config', 'history'])).toHaveLength(5);
  await agent('a').agent([], clock(YEAR_MS));
  expect((await agent('b').cli(['status', '--wait', 'quorum'])).code).toBe(0);
});

test('a leader whose clock is a year ahead expires nothing and disconnects no host', async () => {
  const tenures = await readOnce(agent('a').json<LeasePeriodEntry[]>(['leases', '--history', '10.5.0.0/16']));
  expect(tenures[0]).toMatchObject({ until: null });
  const states = (await readOnce(leases('b')))
    .filter(({ state }) => state !== 'reserved')
    .map(({ state }) => state);
  expect(states).toEqual(['active', 'active', 'active']);
  expect(await agent('a').json<object[]>(['token', 'list'])).toHaveLength(1);
  await agent('c').shows({ health: 'healthy', problems: [] });
});

describe('a host that was removed from the cluster', () => {
  test('is notified, and leave cleans it up and releases its retained subnet', async () => {
    await agent('a').json(['member', 'remove', 'carol']);
    await agent('c').reports('removed', { fix: 'tsflannel leave' });
    const { subnet } = agent('c');
    expect(await readOnce(leases())).toContainEqual(
      expect.objectContaining({ subnet, nodeName: 'carol', state: 'absent' }),
    );
    expect(await agent('c').json(['leave', '--yes'])).toMatchObject({ subnet });
    expect((await readOnce(leases())).map((lease) => lease.subnet)).not.toContain(subnet);
    expect(await hosts.c.ip('route show proto 139')).toBe('');
  });

  test('can run leave again if it was killed during leave', async () => {
    // This is the state after a `leave` that was killed once its entry was committed: only the host itself does not know.
    await agent('b').kill();
    await agent('a').json(['member', 'remove', 'b', '--yes']);
    await agent('b').agent();
    expect((await agent('b').cli(['leave', '--yes'])).code).toBe(0);
    expect(await hosts.b.ip('route show proto 139')).toBe('');
    const again = new Agent(hosts.b);
    // The token is the one that init printed, and both clocks are wrong: by its own clock the host's certificate is not valid yet.
    await again.join(cluster.token, [hosts.a.address], [], clock(-Date.now()));
    expect(await readOnce(agent('a').memberNames())).toEqual(['a', 'b']);
  });
});
