/** What the catalog of learner 1 says of learner 2, as paths, its agent and its list change. */
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import type { PathState } from '../../../src/api/status.ts';
import { leaseKey } from '../../../src/cluster/state/lease.ts';
import { view } from '../../../src/cluster/state/state.ts';
import { CatalogKeeper } from '../../../src/services/catalog/catalog-keeper.ts';
import { node } from '../cluster/state/samples.ts';
import { group, shopCluster } from './shop.ts';

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

/** Docker never responds. */
function start() {
  const { log, apply } = shopCluster();
  apply({ kind: 'set-labels', nodeId: node(2), groups: [group('far', '10.6.2.2')] });
  const peer = { responds: false, listVersion: 'run 1' };
  const snapshot = view(log.state, node(1));
  const current = new Map();
  const replica = {
    state: log.state,
    raft: { leader: null },
    connectedAgents: () => [],
    peers: () => [],
    readBarrier: vi.fn(),
  };
  const keeper = new CatalogKeeper({
    nodeId: node(1),
    replica: () => Object(replica),
    lists: { newerThanLog: () => new Map(), versionOf: () => peer.listVersion },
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

test('a host that is back stays out until its list arrives, or for two seconds', async () => {
  const { peer, withPath, liveness } = start();
  expect([withPath('down'), withPath('direct')]).toEqual(['lost', 'lost']);
  peer.listVersion = 'next run 1';
  expect([withPath('direct'), withPath('down'), withPath('direct')]).toEqual(['up', 'lost', 'lost']);
  await vi.advanceTimersByTimeAsync(2_000);
  expect(liveness()).toBe('up');
});

test('a Docker that hangs holds up the catalog for two seconds at most', async () => {
  const { withPath, isCaughtUp } = start();
  withPath('direct');
  await vi.advanceTimersByTimeAsync(1_000);
  expect(isCaughtUp()).toBe(false);
  await vi.advanceTimersByTimeAsync(1_000);
  expect(isCaughtUp()).toBe(true);
});
