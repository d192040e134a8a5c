/** A host that joins again after `leave` replays its earlier membership and its removal before its new record. */
import { expect, it, vi } from 'vitest';
import { requireNoConflicts } from '../../../../src/agent/membership/host-conflicts.ts';
import type { HostResources } from '../../../../src/agent/membership/host-resources.ts';
import { takeFirstLease } from '../../../../src/agent/membership/own-lease.ts';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { Replica } from '../../../../src/cluster/replica/replica.ts';
import type { ClusterState } from '../../../../src/cluster/state/state.ts';
import { cluster, joinCommand, node, profile } from '../../../support/samples/cluster-state.ts';
import { changeEvents } from '../../cluster/fixtures.ts';

vi.mock('../../../../src/agent/membership/host-conflicts.ts', () => ({
  requireNoConflicts: vi.fn(),
}));

/** Starts to take the lease of host 2, whose replica has the state `first`. */
function join(replicaId: number, first: ClusterState) {
  const { name, address, port } = profile(2);
  const { onChange, notify } = changeEvents();
  const replica = {
    id: replicaId,
    identity: { nodeId: node(2) },
    state: first,
    onChange,
    sessions: { isHeld: false },
    until: Replica.prototype.until,
    propose: vi.fn(async () => ({ index: 0, result: { kind: 'acquired' } })),
  };
  const selection = { host: { address, mtu: 1500 }, publicIp: address, publicIpv6: null };
  const resources = {
    system: { environment: {}, root: '/' },
    start: { dataDir: '/nonexistent' },
    options: { name, port },
    previous: { of: () => [] },
    lastLease: null,
    watcher: { selection, require: () => selection, requireAll: vi.fn(), setFamilies: vi.fn() },
  };
  const identity = { ...createIdentity(), nodeId: node(2) };
  const taken = takeFirstLease(
    resources as unknown as HostResources,
    identity,
    replica as unknown as Replica,
    { requestId: 'lease', wanted: [], warnOfCuts: vi.fn() },
    AbortSignal.timeout(60_000),
  );
  const show = (state: ClusterState): void => {
    replica.state = state;
    notify();
  };
  return { taken, show, propose: replica.propose };
}

function removeHost(log: ReturnType<typeof cluster>): ClusterState {
  log.expect('member-removed', { kind: 'member-remove', nodeId: node(2), keepsLease: false });
  return log.state;
}

it('a joining host waits for the member record of this join, and ignores earlier ones', async () => {
  const log = cluster(2, { featureLevel: 11 });
  const { taken, show, propose } = join(3, log.state);
  show(removeHost(log));
  await new Promise(setImmediate);
  expect(requireNoConflicts).not.toHaveBeenCalled();
  log.expect('joined', joinCommand(2, { requestId: 'join-again' }));
  show(log.state);
  await taken;
  expect(propose).toHaveBeenCalledExactlyOnceWith(
    expect.objectContaining({ kind: 'acquire' }),
    expect.anything(),
  );
});

it('a host that is removed during its join reports the removal', async () => {
  const log = cluster(2, { featureLevel: 11 });
  const { taken, show } = join(2, log.state);
  show(removeHost(log));
  await expect(taken).rejects.toMatchObject({ refusal: { code: 'not-a-member' } });
});
