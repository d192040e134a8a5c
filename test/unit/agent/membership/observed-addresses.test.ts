/** A host with --public-ip behind a router that has a new address, while a session still comes in at the old one. */
import { beforeEach, expect, test, vi } from 'vitest';
import { ObservedAddresses } from '../../../../src/agent/membership/observed-addresses.ts';
import { probe } from '../../../../src/cluster/rpc/probe.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

vi.mock('../../../../src/cluster/rpc/probe.ts', () => ({ probe: vi.fn() }));
vi.mock('../../../../src/cluster/state/state.ts', () => ({
  memberByReplica: (_: unknown, replicaId: number) => ({ replicaId, nodeId: `host-${replicaId}` }),
}));

const [LOCAL, OLD, NEW] = [toIp('192.168.1.50'), toIp('192.0.2.10'), toIp('192.0.2.77')];

beforeEach(() => {
  vi.mocked(probe)
    .mockReset()
    .mockResolvedValue(Object({ kind: 'probe', seenAt: NEW }));
});

function hostWith({ hasDialled = false, isPathDown = true }) {
  const path = { isDown: isPathDown };
  const replica = {
    id: 1,
    raft: { configuration: { voters: [2, 3], learners: [1] } },
    trust: { counts: () => true },
    sessions: { with: () => ({ openedMs: 1 }), hasDialled: () => hasDialled },
    directory: { endpointsOf: () => [{ host: '203.0.113.10', port: 6473 }] },
    ask: async () => ({ kind: 'probe', seenAt: OLD }),
  };
  const observedAddresses = new ObservedAddresses(Object(replica), {
    options: Object({ publicIp: OLD, publicIpv6: null }),
    watcher: Object({ addresses: new Set([LOCAL]) }),
    isPathDown: () => path.isDown,
    onResponse: () => undefined,
  });
  /** Updates more often than there are queries. Each response arrives before the next turn. */
  async function settle(): Promise<string | undefined> {
    for (let turn = 0; turn < 6; turn++) {
      observedAddresses.update(LOCAL);
      await new Promise(setImmediate);
    }
    return observedAddresses.outdated?.seenAt;
  }
  return { path, settle };
}

test('asks each observer once more while the path is down, and believes a working path after that', async () => {
  const { path, settle } = hostWith({});
  expect(await settle()).toBe(NEW);
  path.isDown = false;
  expect(await settle()).toBe(undefined);
  expect(probe).toHaveBeenCalledTimes(2);
});

test.each([true, false])('opens no connection before the path fails (dialled: %s)', async (hasDialled) => {
  const { path, settle } = hostWith({ hasDialled, isPathDown: false });
  expect(await settle()).toBe(undefined);
  expect(probe).not.toHaveBeenCalled();
  path.isDown = true;
  expect(await settle()).toBe(NEW);
});

test('relies on a session that it has opened itself during the outage', async () => {
  await hostWith({ hasDialled: true }).settle();
  expect(probe).not.toHaveBeenCalled();
});

test("keeps the session's response if the observer accepts no connection", async () => {
  vi.mocked(probe).mockResolvedValue(null);
  expect(await hostWith({}).settle()).toBe(undefined);
  expect(probe).toHaveBeenCalledTimes(2);
});

test('asks again later after a failed query, and does not let that observer hide what another has seen', async () => {
  vi.mocked(probe).mockResolvedValueOnce(null);
  const { settle } = hostWith({});
  expect(await settle()).toBe(NEW);
  expect(probe).toHaveBeenCalledTimes(2);
  using _ = vi.spyOn(performance, 'now').mockReturnValue(performance.now() + 60_000);
  await settle();
  expect(probe).toHaveBeenCalledTimes(3);
});
