/** How an agent combines the leases in its log with those that it has cached on disk. */
import { assert, expect, test, vi } from 'vitest';
import { dataFiles } from '../../../../src/agent/membership/data-directory.ts';
import { readLeaseCache, writeLeaseCache } from '../../../../src/cluster/state/leases/lease-cache.ts';
import { TsflannelError } from '../../../../src/lib/errors.ts';
import { becomes } from '../../../support/eventually.ts';
import { replicaOf } from '../../../support/in-process/agents.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';
import { lease } from '../../../support/samples/leases.ts';

test('the cache keeps the last subnet of a host that has lost its lease', async () => {
  const { vps } = await testCluster(['vps']);
  const replica = replicaOf(vps);
  const propose = replica.propose.bind(replica);
  // Otherwise the agent would acquire another lease at once.
  vi.spyOn(replica, 'propose').mockRejectedValue(new TsflannelError(replica.noQuorum()));
  const { nodeId } = replica.identity;
  await propose({ kind: 'release', nodeId, subnet: vps.subnet }, new AbortController().signal);
  await becomes('the lease', () => vps.agent.network.dataPlane.snapshot?.own, null);
  await vps.stop();
  const cache = await readLeaseCache(dataFiles(vps.dataDir).leaseCache);
  expect(cache?.snapshot.own?.subnet).toBe(vps.subnet);
});

test('cached leases that are newer than the log stay in use until the log has passed them', async () => {
  const entriesAhead = 10;
  const { vps, cluster } = await testCluster(['vps']);
  await vps.stop();
  const path = dataFiles(vps.dataDir).leaseCache;
  const cache = await readLeaseCache(path);
  assert(cache !== undefined);
  const { snapshot } = cache;
  const peer = lease({ number: 9, address: cluster.addHost('nas').address }, snapshot.config.Backend);
  const newer = { ...snapshot, index: snapshot.index + entriesAhead, peers: [peer] };
  await writeLeaseCache(path, { ...cache, snapshot: newer });
  const isRouted = (): boolean => vps.system.kernel.routes.some(({ dst }) => dst === peer.subnet);

  await vps.start();
  await vps.text('token create');
  await vps.agent.network.resync();
  expect(isRouted()).toBe(true);

  for (let entry = 0; entry < entriesAhead; entry++) await vps.text('token create');
  await becomes('the route to the peer', isRouted, false);
});
