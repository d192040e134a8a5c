import { expect, it, vi } from 'vitest';
import { leaseKey } from '../../../src/cluster/state/leases/lease.ts';
import { HostWatch } from '../../../src/services/catalog/liveness/host-watch.ts';
import { node } from '../../support/samples/cluster-state.ts';
import { shopCluster } from '../../support/samples/shop.ts';

it('a host is reported once when its last path fails, and once when a path works again', async () => {
  const onReachability = vi.fn();
  await using watch = new HostWatch({
    replica: () => null,
    lists: { versionOf: () => null },
    responds: async () => false,
    onReachability,
    onChange: vi.fn(),
    onError: vi.fn(),
  });
  const peers = [...shopCluster(1, 9).log.state.leases.values()];
  const reports = (['unproven', 'direct', 'vxlan', 'down', 'down', 'direct', 'direct'] as const).map(
    (state) => {
      watch.read(peers, new Map(peers.map((lease) => [leaseKey(lease), { state, isProbing: false }])));
      return onReachability.mock.calls.length;
    },
  );
  expect(reports).toEqual([0, 1, 1, 2, 2, 3, 3]);
  expect(onReachability).toHaveBeenLastCalledWith(node(1));
});

it('a host that drops pings outlasts a restart of its agent, and is lost afterwards even without a leader', async () => {
  using now = vi.spyOn(performance, 'now');
  const versionOf = vi.fn<() => string | null>();
  await using watch = new HostWatch({
    replica: () => null,
    lists: { versionOf },
    responds: async () => false,
    onReachability: vi.fn(),
    onChange: vi.fn(),
    onError: vi.fn(),
  });
  const peers = [...shopCluster(1, 9).log.state.leases.values()];
  const livenessAt = (nowMs: number, state: 'direct' | 'unproven') => {
    now.mockReturnValue(nowMs);
    versionOf.mockReturnValue(state === 'direct' ? 'run 1' : null);
    const paths = new Map(peers.map((lease) => [leaseKey(lease), { state, isProbing: false }]));
    return watch.read(peers, paths).get(node(1)) ?? 'up';
  };
  expect(livenessAt(0, 'direct')).toBe('up');
  expect([1_000, 10_000, 20_000].map((nowMs) => livenessAt(nowMs, 'unproven'))).toEqual([
    'unverified',
    'unverified',
    'lost',
  ]);
});
