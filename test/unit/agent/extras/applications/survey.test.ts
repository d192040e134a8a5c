/** How an agent collects the containers of 50 hosts, of which some are dead, old, busy or lying. Time is simulated. */

import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { localState } from '../../../../../src/agent/cluster/local-state.ts';
import { ContainerReader } from '../../../../../src/agent/extras/applications/container-reader.ts';
import { ApplicationSurvey } from '../../../../../src/agent/extras/applications/survey.ts';
import type { RunningAgent } from '../../../../../src/agent/operations/operation.ts';
import type { Applications } from '../../../../../src/api/applications.ts';
import type { Replica } from '../../../../../src/cluster/replica/replica.ts';
import type { HostQuery } from '../../../../../src/cluster/rpc/queries/registry.ts';
import type { ContainerReport, HostContainer } from '../../../../../src/cluster/rpc/queries/reports.ts';
import { type RpcAnswer, refused } from '../../../../../src/cluster/rpc/rpc.ts';
import { replicaId } from '../../../../../src/cluster/state/members/member.ts';
import { OnDemand } from '../../../../../src/lib/async/on-demand.ts';
import { EXIT } from '../../../../../src/lib/errors.ts';
import { fakeUserError } from '../../../../support/fakes/fake-error.ts';
import { nodeIdOf } from '../../../../support/samples/leases.ts';

beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance', 'Date'] }));
afterEach(() => void vi.useRealTimers());

const web: HostContainer = {
  name: 'web',
  id: null,
  image: null,
  project: null,
  service: null,
  state: 'running',
  health: null,
  exitCode: null,
  networks: [],
  ports: [],
};

/** Host 1 looks, and hosts 1 to 3 vote. A host behaves well unless `behaviours` has a state, an error code or a report for it. */
function cluster() {
  const behaviours = new Map<number, string | Partial<ContainerReport>>();
  const heardAtMs = new Map<number, number>();
  const voters = [1, 2, 3];
  const members = Array.from({ length: 50 }, (_, at) => ({
    nodeId: nodeIdOf(at + 1),
    replicaId: at + 1,
    name: `host-${at + 1}`,
  }));
  const ask = async (to: number, query: HostQuery, signal: AbortSignal): Promise<RpcAnswer | undefined> => {
    const behaviour = behaviours.get(to) ?? {};
    if (behaviour === 'dead')
      return await new Promise((resolve) => signal.addEventListener('abort', () => resolve(undefined)));
    if (typeof behaviour === 'string') return refused(fakeUserError(behaviour, EXIT.failed, '', ''));
    const containers = [{ ...web, image: query.method === 'all-containers' ? 'nginx' : null }];
    const report = { version: 'v', containers, isKnown: true, truncated: false, warnings: [], lost: [] };
    return { kind: 'host-view', view: { ...report, ...behaviour } };
  };
  const replica = {
    id: 1,
    raft: { configuration: { voters } },
    state: { members: new Map(members.map((member) => [member.nodeId, member])), names: new Map() },
    peers: () => [...heardAtMs].map(([host, atMs]) => ({ replica: host, lastHeardMs: Date.now() - atMs })),
    isVoter: (id = replicaId(1)) => voters.includes(id),
    reachesAgent: () => true,
    ask,
  } as unknown as Replica;
  const agent = {
    extras: { engine: { containers: [], state: { networks: [] }, failure: null } },
    network: { dataPlane: { snapshot: null } },
    cluster: {
      connectedReplica: replica,
      nodeId: nodeIdOf(1),
      respond: async () => reader.report('voter', null),
    },
  } as unknown as RunningAgent;
  const reader: ContainerReader = new ContainerReader(agent);
  const survey = new OnDemand(async () => new ApplicationSurvey(agent), 10_000);
  /** Looks after a second's pause, and tells how much simulated time that took. */
  const look = async (): Promise<Applications & { tookMs: number }> => {
    await vi.advanceTimersByTimeAsync(1_000);
    const startMs = Date.now();
    let result: (Applications & { tookMs: number }) | undefined;
    const looking = (await survey.get()).applications(replica, false).then((document) => {
      result = { ...document, tookMs: Date.now() - startMs };
      return result;
    });
    while (result === undefined && Date.now() - startMs < 10_000) await vi.advanceTimersByTimeAsync(100);
    return await looking;
  };
  /** The entry of a host, once a request to it has had time to fail. */
  const settled = async (host: number) => {
    for (let polls = 0; polls < 4; polls++) await look();
    return (await look()).hosts[host - 1];
  };
  return { behaviours, heardAtMs, voters, replica, look, settled };
}

test('hosts that die delay no refresh by a second, and keep their containers and the time of their last report', async () => {
  const { behaviours, look } = cluster();
  await look();
  const diedMs = Date.now();
  for (let host = 41; host <= 50; host++) behaviours.set(host, 'dead');
  for (let polls = 0; polls < 8; polls++) expect((await look()).tookMs).toBeLessThan(1_000);
  const { hosts, containers } = await look();
  expect([containers.length, containers.filter(({ stale }) => stale).length]).toEqual([49, 10]);
  expect(Date.parse(hosts[49]?.lastSeen ?? '')).toBeCloseTo(diedMs, -3);
});

test('what a viewer saw long ago is forgotten', async () => {
  const { behaviours, heardAtMs, look } = cluster();
  await look();
  await vi.advanceTimersByTimeAsync(100_000);
  const diedMs = Date.now();
  behaviours.set(9, 'dead');
  heardAtMs.set(9, diedMs);
  expect((await look()).hosts[8]?.lastSeen).toBe(new Date(diedMs).toISOString());
});

test('an older host that fails twice is shown with the time of the second failure', async () => {
  const { behaviours, heardAtMs, settled } = cluster();
  for (let failures = 0; failures < 2; failures++) {
    behaviours.set(9, 'not-understood');
    expect(await settled(9)).toMatchObject({ state: 'old' });
    const diedMs = Date.now();
    behaviours.set(9, 'dead');
    heardAtMs.set(9, diedMs);
    expect((await settled(9))?.lastSeen).toBe(new Date(diedMs).toISOString());
  }
});

test('a voter is believed about when a host was last seen, and a learner is not', async () => {
  const { behaviours, look } = cluster();
  const lost = (agoMs: number) => ({ lost: [{ replica: replicaId(9), agoMs }] });
  behaviours.set(9, 'dead').set(2, lost(3_600_000)).set(4, lost(0));
  const { hosts } = await look();
  expect(Date.now() - Date.parse(hosts[8]?.lastSeen ?? '')).toBeCloseTo(3_600_000, -4);
});

test('a list beyond the size limit of a host is cut, and says so', async () => {
  const { behaviours, look } = cluster();
  const long = 'x'.repeat(255);
  behaviours.set(9, { containers: Array(2_000).fill({ ...web, name: long, image: long, project: long }) });
  const { hosts, containers } = await look();
  expect(containers.length).toBeLessThan(1_500);
  expect(hosts.filter(({ truncated }) => truncated).map(({ name }) => name)).toEqual(['host-9']);
});

test('a host that is too busy to report has a note', async () => {
  const { behaviours, look } = cluster();
  behaviours.set(9, 'asked-too-often');
  expect((await look()).hosts[8]?.warnings).toEqual([expect.stringContaining('too busy')]);
});

test('a voter that becomes a learner shows no images of other hosts, not even of an unreachable one', async () => {
  const { behaviours, voters, look } = cluster();
  expect((await look()).containers[0]?.image).toBe('nginx');
  voters.shift();
  behaviours.set(9, 'dead');
  expect((await look()).containers.filter(({ image }) => image !== null)).toEqual([]);
});

test('a survey goes through the peers and members a fixed number of times, however many hosts are off', async () => {
  const passesWith = async (hostsOff: number): Promise<readonly number[]> => {
    const { behaviours, replica, look } = cluster();
    for (let host = 50; host > 50 - hostsOff; host--) behaviours.set(host, 'dead');
    for (let polls = 0; polls < 4; polls++) await look();

    const spies = [vi.spyOn(replica, 'peers'), vi.spyOn(localState(replica).members, 'values')];
    const { hosts } = await look();
    expect(hosts.filter(({ state }) => state === 'unreachable')).toHaveLength(hostsOff);
    return spies.map(({ mock }) => mock.calls.length);
  };
  expect(await passesWith(10)).toEqual(await passesWith(1));
});
