/** What the catalog of learner 1 says of learner 2, as paths, its agent and its list change. */
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import type { PathState } from '../../../src/api/status.ts';
import { leaseKey } from '../../../src/cluster/state/leases/lease.ts';
import { view } from '../../../src/cluster/state/state.ts';
import { CatalogKeeper } from '../../../src/services/catalog/catalog-keeper.ts';
import { node } from '../../support/samples/cluster-state.ts';
import { group, shopCluster } from '../../support/samples/shop.ts';

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

/** Docker never responds. */
function start() {
  const { log, apply } = shopCluster();
  apply({ kind: 'set-labels', nodeId: node(2), groups: [group('far', '10.6.2.2')] });
  const peer: { responds: boolean; listVersion: string | null } = { responds: false, listVersion: 'run 1' };
  const snapshot = view(log.state, node(1));
  const current = new Map();
  const replica = {
    state: log.state,
    raft: { leader: null },
    sessions: { connectedAgents: () => [] },
    peers: () => [],
    readBarrier: vi.fn(),
  };
  const keeper = new CatalogKeeper({
    system: { root: '/', networkInterfaces: () => ({}) },
    nodeId: node(1),
    replica: () => Object(replica),
    lists: { newerThanLog: () => new Map(), versionOf: () => peer.listVersion, unconfirmed: () => new Map() },
    engine: Object({ state: null, runtime: {}, isCurrent: false }),
    dataPlane: { snapshot, networks: { routed: new Set() }, paths: { current } },
    wantsDns: true,
    responds: async () => peer.responds,
    onReachability: () => undefined,
    onCatalog: (next) => {
      catalog = next;
    },
    onError: (error) => expect.unreachable(String(error)),
  });
  let { catalog } = keeper;
  onTestFinished(() => keeper[Symbol.asyncDispose]());
  const liveness = () => catalog.hosts[1]?.liveness;
  function withPath(state: PathState) {
    for (const lease of snapshot.peers) current.set(leaseKey(lease), { state, isProbing: false });
    keeper.refresh();
    return liveness();
  }
  return { peer, liveness, withPath, isCaughtUp: () => catalog.isCaughtUp };
}

test('the features get a new catalog as soon as a path changes', () => {
  const { liveness, withPath } = start();
  expect([liveness(), withPath('direct'), withPath('down')]).toEqual(['unknown', 'up', 'lost']);
});

test('a host that was off before the start is lost, although a voter still offers its list', async () => {
  const { withPath } = start();
  await vi.advanceTimersByTimeAsync(2_000);
  expect(withPath('unproven')).toBe('lost');
});

test('a host that drops probes stays in use if its agent responds', async () => {
  const { peer, withPath } = start();
  peer.responds = true;
  await vi.advanceTimersByTimeAsync(1_000);
  expect(withPath('unproven')).toBe('unverified');
});

test('a host that is back stays out until its list arrives', async () => {
  const { peer, withPath, liveness } = start();
  expect([withPath('down'), withPath('direct')]).toEqual(['lost', 'lost']);
  await vi.advanceTimersByTimeAsync(20_000);
  expect(liveness()).toBe('lost');
  peer.listVersion = 'next run 1';
  expect(withPath('direct')).toBe('up');
});

test('a host that is back with an unchanged list is used once its agent has responded', async () => {
  const { peer, withPath, liveness } = start();
  peer.responds = true;
  expect([withPath('down'), withPath('direct')]).toEqual(['lost', 'lost']);
  await vi.advanceTimersByTimeAsync(1_000);
  expect(liveness()).toBe('up');
});

test.each([
  ['ran', 'run 1', 10_000],
  ['was already stopped', null, 2_000],
])(
  'a host that is back without an agent, which %s before, is used after a while',
  async (_, before, waitMs) => {
    const { peer, withPath, liveness } = start();
    peer.listVersion = before;
    withPath('direct');
    peer.listVersion = null;
    withPath('down');
    await vi.advanceTimersByTimeAsync(60_000);
    withPath('direct');
    await vi.advanceTimersByTimeAsync(waitMs - 500);
    expect(liveness()).toBe('lost');
    await vi.advanceTimersByTimeAsync(1_000);
    expect(liveness()).toBe('up');
  },
);

test('a Docker that hangs holds up the catalog for two seconds at most', async () => {
  const { withPath, isCaughtUp } = start();
  withPath('direct');
  await vi.advanceTimersByTimeAsync(1_000);
  expect(isCaughtUp()).toBe(false);
  await vi.advanceTimersByTimeAsync(1_000);
  expect(isCaughtUp()).toBe(true);
});
