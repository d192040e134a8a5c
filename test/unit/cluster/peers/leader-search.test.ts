/** Whom the hosts of a cluster ask when they all lose the leader. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import type { KnownMember } from '../../../../src/cluster/cluster-file.ts';
import { LeaderSearch } from '../../../../src/cluster/peers/leader-search.ts';
import { probe } from '../../../../src/cluster/rpc/probe.ts';
import type { ClusterState } from '../../../../src/cluster/state/state.ts';
import type { Trust } from '../../../../src/cluster/trust/trust.ts';

vi.mock('../../../../src/cluster/rpc/probe.ts');

beforeEach(() => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] });
  vi.mocked(probe).mockResolvedValue(null);
});
afterEach(() => void vi.clearAllTimers().useRealTimers());

function loseLeader(hosts: number, { searching = hosts, voters = 0, waitsAt = '' } = {}): void {
  const ids = Array.from({ length: hosts }, (_, place) => toReplicaId(place + 1));
  const members = new Map(
    ids.map((id) => [`${id}`, { replicaId: id, address: `192.0.2.${id}`, port: 6473 }]),
  );
  const state = { members, leases: new Map() } as unknown as ClusterState;
  const credentials = { isReplica: () => true };
  const trust = { proofs: { outrunForMs: null } } as Trust; // no member responds
  const log = { error: vi.fn(), warn: vi.fn(), info: vi.fn(), debug: vi.fn() };
  const known = [...members.values()].slice(0, voters) as unknown as KnownMember[];
  for (const id of ids.slice(0, searching)) {
    const replica = { id, raft: { leader: null }, state, credentials, trust, knownVoters: () => known };
    new LeaderSearch(replica, {
      contacts: [],
      onFound: vi.fn(),
      isWaitingAt: ({ host }) => host === waitsAt,
      log,
    }).update();
  }
}

async function askedWithin(ms: number): Promise<readonly string[]> {
  vi.mocked(probe).mockClear();
  await vi.advanceTimersByTimeAsync(ms);
  return vi.mocked(probe).mock.calls.map(([{ host }]) => host);
}

test('the hosts of a small cluster ask all other members at once', async () => {
  loseLeader(5);
  expect(await askedWithin(3_001)).toHaveLength(5 * 4);
});

test('the hosts of a large cluster ask different members, one at a time even if those do not respond', async () => {
  loseLeader(64);
  // Each host has had its first turn by then, and at most three more.
  const asked = await askedWithin(13_001);
  expect(asked.length).toBeGreaterThanOrEqual(64);
  expect(asked.length).toBeLessThanOrEqual(64 * 4);
  expect(new Set(asked).size).toBeGreaterThan(10);
});

test('250 hosts do not all start their search in the same second', async () => {
  loseLeader(250);
  expect((await askedWithin(4_000)).length).toBeLessThan(80);
});

test('a voter of a large cluster asks eight members at once', async () => {
  loseLeader(250, { searching: 1, voters: 1 });
  expect(await askedWithin(3_001)).toHaveLength(8);
});

test('a learner keeps the short pause after a dead member, but not after a member that is too busy to respond', async () => {
  loseLeader(250, { searching: 1 });
  await askedWithin(63_001);
  expect(await askedWithin(30_000)).toHaveLength(10);

  vi.mocked(probe).mockImplementation(async (_endpoint, _verify, _signal, options) => {
    options?.onConnect?.();
    return null;
  });
  expect((await askedWithin(600_000)).length).toBeLessThan(60);
});

test('a host does not ask a voter at which it waits for its handshake', async () => {
  loseLeader(3, { searching: 1, waitsAt: '192.0.2.2' });
  expect(await askedWithin(3_001)).toEqual(['192.0.2.3']);
});
