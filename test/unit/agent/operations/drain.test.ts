import { expect, test, vi } from 'vitest';
import { confirmCatalog, setDrained } from '../../../../src/agent/operations/cluster/drain.ts';
import type { Operation } from '../../../../src/agent/operations/operation.ts';
import type { Proposal } from '../../../../src/cluster/state/command.ts';
import { node } from '../../cluster/state/samples.ts';
import { catalogOf, shopCluster } from '../../services/shop.ts';
import { reported } from '../applications/samples.ts';

/** An operation on host 1 of three voters and a learner. */
function cluster(off: readonly number[] = []) {
  const { log, apply } = shopCluster(4, 9);
  const confirms = vi.fn((_host: number) => true);
  const flush = vi.fn(async () => true);
  const replica = {
    id: 1,
    raft: { configuration: { voters: [1, 2, 3] } },
    get state() {
      return log.state;
    },
    hears: (host: number) => !off.includes(host),
    reachesAgent: (host: number) => !off.includes(host),
    isVoter: () => true,
    readBarrier: async () => undefined,
    until: async (find: () => unknown) => find(),
    propose: vi.fn(async (proposal: Proposal) => ({ result: apply(proposal) })),
    ask: async (host: number, { method }: { method: string }) =>
      method === 'forward' ? undefined : { kind: 'host-view', view: { isApplied: confirms(host) } },
  };
  const liveness = new Map(off.map((host) => [node(host), 'lost'] as const));
  const lastLists = new Map([[node(1), { ranAtDrain: ['db', 'removed', 'web'] }]]);
  const services = { catalog: catalogOf(log.state, [], { liveness }), flush, lastLists };
  const containers = [reported('db'), reported('web', '10.6.1.2')].map((each) => ({
    ...each,
    node: { id: node(1) },
  }));
  const listed = { hosts: [{ id: node(1), state: 'ok', warnings: [] }], containers, truncated: false };
  const agent = {
    nodeId: node(1),
    replica,
    connectedReplica: replica,
    services,
    survey: { get: async () => ({ applications: async () => listed }) },
    respond: async () => ({ isApplied: true }),
  };
  const operation = { agent, replica, signal: new AbortController().signal } as unknown as Operation;
  return { operation, replica, confirms, flush, lastLists };
}

test('drain queries a host again until it has applied the change', async () => {
  const { operation, confirms } = cluster();
  confirms.mockReturnValueOnce(false);
  expect(await setDrained(operation, null, true)).toMatchObject({ unconfirmed: [], neededForQuorum: false });
  expect(confirms.mock.calls.flat()).toEqual([2, 3, 4, 2]);
});

test('drain names an unreachable host, unless that is in maintenance', async () => {
  const { operation } = cluster([4]);
  expect((await setDrained(operation, null, true)).unconfirmed).toMatchObject([{ name: 'host-4' }]);
  expect((await setDrained(operation, 'host-4', true)).unconfirmed).toEqual([]);
});

test('the quorum needs a voter while another is off or drained, and never a learner', async () => {
  expect((await setDrained(cluster([3]).operation, null, true)).neededForQuorum).toBe(true);
  const { operation } = cluster();
  await setDrained(operation, 'host-3', true);
  expect((await setDrained(operation, null, true)).neededForQuorum).toBe(true);
  expect((await setDrained(operation, 'host-4', true)).neededForQuorum).toBe(false);
});

test('resuming a host that is not drained proposes nothing', async () => {
  const { operation, replica } = cluster();
  await setDrained(operation, null, false);
  expect(replica.propose).not.toHaveBeenCalled();
});

test('resume names what ran at the drain and does not run now, or says that it does not know', async () => {
  const { operation, lastLists } = cluster();
  await setDrained(operation, null, true);
  expect(await setDrained(operation, null, false)).toMatchObject({
    notRunning: ['db', 'removed'],
    incomplete: false,
  });
  await setDrained(operation, null, true);
  lastLists.clear();
  expect((await setDrained(operation, null, false)).notRunning).toBeNull();
});

test('a host confirms only with the log entry applied and its table written', async () => {
  const { operation, replica, flush } = cluster();
  const confirm = (index: number) => confirmCatalog(operation.agent, { method: 'catalog-applied', index });
  expect(await confirm(replica.state.index)).toEqual({ isApplied: true });
  expect(await confirm(replica.state.index + 1)).toEqual({ isApplied: false });
  flush.mockResolvedValue(false);
  expect(await confirm(replica.state.index)).toEqual({ isApplied: false });
});
