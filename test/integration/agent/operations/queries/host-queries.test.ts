/** Queries between the agents of a voter and two learners: status, packet traces and remote diagnoses. */

import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { queryAll, queryHost } from '../../../../../src/agent/cluster/queries/query-host.ts';
import { reportsOf } from '../../../../../src/agent/extras/agent-parts.ts';
import { checksResponder } from '../../../../../src/agent/operations/queries/diagnoses.ts';
import { queryResponder } from '../../../../../src/agent/operations/queries/responders.ts';
import type { HostQuery, QueryOf } from '../../../../../src/cluster/rpc/queries/registry.ts';
import { examine } from '../../../../../src/diagnose/doctor/checks.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { becomes } from '../../../../support/eventually.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { node } from '../../../../support/samples/cluster-state.ts';
import { healthy } from '../../../../support/samples/doctor.ts';
import { addressOn, whyShows } from '../reports/helpers.ts';
import {
  applyRateLimits,
  errorResponse,
  leaseOf,
  plantPath,
  plantRelay,
  plantResponse,
  plantSnapshot,
  useSpiedCluster,
  withAttributes,
} from '../spied-cluster.ts';

/** a is the voter. */
let a: TestHost;
let b: TestHost;
let c: TestHost;

useSpiedCluster(['a', 'b', 'c'], async (hosts) => {
  ({ a, b, c } = hosts);
  await c.runContainer('db', { listens: [5432] });
});

const statusOf = (host: TestHost, from = a) => from.ask('hostStatus', { id: host.agent.cluster.nodeId });
const failsWith = (code: string) => ({ refusal: { code } });

function viewQuery(src: string, dst: string): QueryOf<'host-view'> {
  return { method: 'host-view', version: 1, way: 'direct', src: toIp(src), dst: toIp(dst) };
}

describe('the status of a host', () => {
  test('reaches every member, without the details of its paths', async () => {
    const peer = { path: 'direct', direct: undefined, vxlan: undefined };
    const hosts = ['a', 'b', 'c'].map((name) => ({
      name,
      reason: null,
      status: { node: { name }, peers: [peer, peer] },
    }));
    for (const host of [a, b]) await becomes('status --all', () => host.json('status --all'), { hosts });
  });

  test('costs no query to the voters if the sender does without their state', async () => {
    const queries = plantResponse(b, 'whereabouts', undefined);
    const { status } = await a.ask('hostStatus', { id: b.agent.cluster.nodeId, withoutVoting: true });
    expect(status).toMatchObject({ node: { name: 'b' }, raft: { failureTolerance: null } });
    expect(queries).toEqual([]);

    expect((await statusOf(b)).status?.raft.failureTolerance).toBe(0);
    expect(queries).toHaveLength(1);
  });

  test('keeps the tunnel to a relayed peer, which names the relay', async () => {
    plantRelay(b, c, a);
    const peer = (await statusOf(b, b)).status?.peers.find(({ name }) => name === 'c');
    expect(peer).toMatchObject({ wireguard: { relay: 'a' } });
    expect(peer).not.toHaveProperty('vxlan');
  });

  test('is validated, and cannot inject terminal control sequences', async () => {
    const status = await b.status();
    plantResponse(a, 'status', {
      kind: 'host-view',
      view: { ...status, node: { ...status.node, name: 'evil\u001b[2J\n' } },
    });
    expect((await statusOf(b)).status?.node.name).toBe('evil [2J ');
    plantResponse(a, 'status', { kind: 'host-view', view: { health: 'fine' } });
    expect(await statusOf(b)).toEqual({ status: null, reason: 'silent' });
  });

  test('is missing for an older host, a host that does not respond, and a non-member', async () => {
    plantResponse(a, 'status', errorResponse('not-understood'));
    expect(await statusOf(b)).toEqual({ status: null, reason: 'old' });
    plantResponse(a, 'status', undefined);
    expect(await statusOf(b)).toEqual({ status: null, reason: 'silent' });
    expect(await a.ask('hostStatus', { id: node(9) })).toEqual({ status: null, reason: 'silent' });
  });
});

describe('a host traces packets', () => {
  test('only between one of its containers and one of a peer', async () => {
    const [own, peer, third] = [addressOn(c, 2), addressOn(b, 2), addressOn(a, 2)];
    for (const query of [viewQuery(own, peer), viewQuery(peer, own)])
      expect(await c.agent.cluster.respond(query)).toMatchObject({ host: 'c', presence: 'answers' });
    const others = [
      viewQuery(own, addressOn(c, 3)),
      viewQuery('192.168.1.5', own),
      viewQuery(own, '192.168.1.5'),
      viewQuery(third, peer),
    ];
    for (const query of others)
      await expect(c.agent.cluster.respond(query)).rejects.toMatchObject(failsWith('not-concerned'));
    plantSnapshot(c, null);
    await expect(c.agent.cluster.respond(viewQuery(peer, own))).rejects.toMatchObject(
      failsWith('not-concerned'),
    );
  });

  test('and lists sockets only for a port', async () => {
    const query = viewQuery(addressOn(b, 2), addressOn(c, 2));
    expect(await c.agent.cluster.respond(query)).not.toHaveProperty('listeners');
    expect(await c.agent.cluster.respond({ ...query, port: 80 })).toMatchObject({
      listeners: [{ port: 5432 }],
    });
  });

  test.each([
    ['another router', { behindNat: true }, 'wireguard', true],
    ['another router, over a failed tunnel', { behindNat: true }, 'down', undefined],
    ['no router', {}, 'wireguard', undefined],
  ] as const)(
    'and tells whether it reaches a host behind %s',
    async (_, attributes, state, isReachedThroughNat) => {
      const behindNat = withAttributes(leaseOf(b), { behindNat: true });
      plantSnapshot(a, { peers: [behindNat, withAttributes(leaseOf(c), attributes)] });
      plantPath(a, b.subnet, { state: 'wireguard' });
      plantPath(a, c.subnet, { state });
      await whyShows(a, addressOn(b, 1), { facts: { here: { isReachedThroughNat } } });
    },
  );

  test('for another learner only while there is a leader to forward the query', async () => {
    await whyShows(b, addressOn(c, 2), { facts: { there: { kind: 'view' } } });
    plantResponse(b, 'host-view', undefined);
    await whyShows(b, addressOn(c, 2), { facts: { there: { kind: 'silent' } } });
    const raft = { ...replicaOf(b).raft, leader: null };
    vi.spyOn(replicaOf(b), 'raft', 'get').mockReturnValue(raft);
    await whyShows(b, addressOn(c, 2), { facts: { there: { kind: 'apart' } } });
    await whyShows(b, addressOn(a, 1), { facts: { there: { kind: 'silent' } } });
  });
});

describe('why --host and doctor --host', () => {
  const commands = (host: string) =>
    [`why ${addressOn(c, 2)}:80 --host ${host}`, `doctor --host ${host}`] as const;

  test('run on that host for a voter', async () => {
    await whyShows(a, `${addressOn(c, 2)}:80 --host b`, {
      facts: { host: 'b' },
      conclusion: { code: 'port-closed' },
    });
    plantResponse(a, 'checks', { kind: 'host-view', view: { checks: [] } });
    expect(await a.ask('hostChecks', { node: 'b' })).toEqual([]);
  });

  test('are refused on a learner, unless it names itself', async () => {
    const [why, check] = commands('a');
    const error = { code: 'not-a-voter', exitCode: 6 };
    expect(await b.error(why)).toMatchObject({
      ...error,
      fix: expect.stringContaining('"tsflannel why" on a'),
    });
    vi.spyOn(process, 'getuid').mockReturnValue(0);
    expect(await b.error(check)).toMatchObject({
      ...error,
      fix: expect.stringContaining('"tsflannel doctor" on a'),
    });
    await whyShows(b, `${addressOn(c, 2)} --host b`, { facts: { host: 'b' } });
  });

  test.each([
    [undefined, 'no-answer', /^Host b is not responding/],
    ['no-answer', 'no-answer', /^Host b is not responding/],
    ['not-understood', 'not-understood', /^Host b runs an older version/],
    ['no-network', 'no-network', /^b: The request has failed/],
  ])('explain the error %s of that host', async (response, code, text) => {
    plantResponse(a, 'why', response === undefined ? undefined : errorResponse(response));
    expect(await a.error(commands('b')[0])).toMatchObject({ code, text: expect.stringMatching(text) });
  });
});

test.each<[string, () => HostQuery, number, number]>([
  ['host-view', () => viewQuery(addressOn(b, 2), addressOn(c, 2)), 5, 500],
  ['why', () => ({ method: 'why', ip: toIp('192.168.1.5'), from: null }), 5, 1_000],
  ['containers', () => ({ method: 'containers', known: null }), 50, 20],
  ['catalog-applied', () => ({ method: 'catalog-applied', index: 0 }), 50, 20],
  ['catch-up', () => ({ method: 'catch-up' }), 50, 20],
  ['ports', () => ({ method: 'ports', index: 0 }), 50, 20],
])('a host limits the rate of the query %s', async (_, query, burst, intervalMs) => {
  applyRateLimits();
  const respond = queryResponder(c.agent, c);
  const startMs = Math.round(performance.now());
  const admitted = async (afterMs: number, count: number): Promise<number> => {
    const now = vi.spyOn(performance, 'now').mockReturnValue(startMs + afterMs);
    const responses = Array.from({ length: count }, () => respond(query()));
    now.mockRestore();
    const errors = (await Promise.allSettled(responses)).filter(({ status }) => status === 'rejected');
    expect(errors).toMatchObject(errors.map(() => ({ reason: failsWith('asked-too-often') })));
    return count - errors.length;
  };
  expect(await admitted(0, burst + 1)).toBe(burst);
  expect(await admitted(intervalMs - 1, 1)).toBe(0);
  expect(await admitted(intervalMs, 2)).toBe(1);
});

test('concurrent queries for the checks of doctor share one run, of which three are admitted at once', async () => {
  applyRateLimits();
  const read = vi.fn(async () => healthy);
  const run = checksResponder(c, read);
  // With a fraction, rounding could cost the last request of the burst.
  vi.spyOn(performance, 'now').mockReturnValue(Math.round(performance.now()));
  for (const runs of [1, 2, 3]) {
    const [first, second] = await Promise.all([run(), run()]);
    expect(first).toEqual({ checks: examine(healthy) });
    expect(second).toBe(first);
    expect(read).toHaveBeenCalledTimes(runs);
  }
  expect(read).toHaveBeenCalledWith(expect.objectContaining({ dataDir: c.dataDir, runDir: c.runDir }));
  await expect(run()).rejects.toMatchObject(failsWith('asked-too-often'));
});

test('only a voter gets the details of containers', async () => {
  const report = vi.spyOn(reportsOf(c.agent.extras).containers, 'report');
  await c.agent.cluster.respond({ method: 'containers', known: 'x' });
  await c.agent.cluster.respond({ method: 'all-containers', known: 'y' });
  expect(report.mock.calls).toEqual([
    ['learner', 'x'],
    ['voter', 'y'],
  ]);
  expect(
    await queryHost(b.agent.cluster, c.agent.cluster.nodeId, { method: 'all-containers', known: null }),
  ).toEqual({
    failure: 'voters-only',
  });
});

test('a voter gets the flows of a host', async () => {
  const { response } = await queryHost(a.agent.cluster, c.agent.cluster.nodeId, { method: 'flows', max: 10 });
  expect(response).toMatchObject({ flows: [] });
});

test('a voter learns whether a host could use WireGuard', async () => {
  const { response } = await queryHost(a.agent.cluster, b.agent.cluster.nodeId, {
    method: 'wireguard-check',
    port: 51_820,
  });
  expect(response).toMatchObject({ obstacle: 'no-module' });
});

test('a voter queries all hosts at once, and a learner as many as a voter forwards', async () => {
  const hosts = Array.from({ length: 60 }, (_, at) => at);
  const startedAtOnce = async (host: TestHost): Promise<number> => {
    let started = 0;
    const counts = await queryAll(host.agent.cluster, hosts, async () => {
      started += 1;
      await new Promise(setImmediate);
      return started;
    });
    return Math.min(...counts);
  };
  expect([await startedAtOnce(a), await startedAtOnce(b)]).toEqual([60, 48]);
});

test('a query that needs an open session is forwarded, and does not wait for a host that is down', async () => {
  const query = { method: 'catalog-applied', index: 0 } as const;
  expect(await queryHost(b.agent.cluster, c.agent.cluster.nodeId, query)).toEqual({
    failure: null,
    response: { isApplied: true },
  });
  const { id } = replicaOf(c);
  await c.stop();
  onTestFinished(async () => void (await c.start()));
  await becomes('the session', () => replicaOf(a).reachesAgent(id), false);
  const requests = plantResponse(a, query.method, undefined);
  expect(await queryHost(a.agent.cluster, c.agent.cluster.nodeId, query)).toEqual({ failure: 'unreachable' });
  expect(requests).toEqual([]);
  expect(await queryHost(a.agent.cluster, node(9), query)).toEqual({ failure: 'unreachable' });
});
