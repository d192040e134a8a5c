/** Hosts run both rounds of `init` against each other, in virtual time and with delays below the probe timeout. */
import * as fc from 'fast-check';
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { CONNECTIONS_PER_ADDRESS } from '../../../../raft/limits.ts';
import { askNamedPeers } from '../../../../src/cluster/admission/founding.ts';
import { probe } from '../../../../src/cluster/rpc/probe.ts';
import type { AnswerOf } from '../../../../src/cluster/rpc/rpc.ts';
import { type Ip, toIp } from '../../../../src/lib/net/ip.ts';
import { probeAnswer } from '../fixtures.ts';

vi.mock('../../../../src/cluster/rpc/probe.ts');
vi.mock('node:timers/promises', () => ({ setTimeout: (ms: number) => pass(ms) }));
beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

const pass = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const at = (host: Ip) => ({ host, port: 6473 });
const [low, middle, high] = [toIp('10.0.0.1'), toIp('10.0.0.2'), toIp('10.0.0.3')];

/** The number of clusters that come about. `pause` delays each start, request, response and ending. */
async function race(peers: readonly Ip[], pause: () => Promise<unknown>): Promise<number> {
  const listening = new Map<string, AnswerOf<'probe'>['state']>();
  vi.mocked(probe).mockImplementation(async ({ host }) => {
    await pause();
    const state = listening.get(host);
    await pause();
    return state === undefined ? null : probeAnswer({ state, address: toIp(host), clusterId: host, peers });
  });
  const init = async (self: Ip): Promise<unknown> => {
    const others = peers.filter((ip) => ip !== self).map(at);
    await pause();
    for (const round of ['initialising', 'founding'] as const) {
      listening.set(self, round);
      const refusal = await askNamedPeers(self, self, others, round);
      await pause();
      if (refusal !== null) return listening.delete(self);
    }
    return listening.set(self, 'member');
  };
  await Promise.all([...peers.map(init), vi.runAllTimersAsync()]);
  return listening.size;
}

test.for([2, 3])('%i hosts that list each other create exactly one cluster', async (count) => {
  const peers = [low, middle, high].slice(0, count);
  await fc.assert(
    fc.property(
      fc.iterator(fc.constantFrom(0, 1, 10, 100, 200, 450), { minLength: Number.POSITIVE_INFINITY }),
      async (delays) => {
        expect(await race(peers, () => pass(delays.next().value ?? expect.unreachable()))).toBe(1);
      },
    ),
    { numRuns: 500 },
  );
});

test('a host gives way to a lower one that never decides, before that one limits its connections', async () => {
  const undecided = probeAnswer({ state: 'initialising', address: low, peers: [high] });
  vi.mocked(probe).mockReset().mockResolvedValue(undecided);
  const refusal = askNamedPeers(high, 'other', [at(low)], 'founding');
  await vi.runAllTimersAsync();
  expect(await refusal).toMatchObject({ code: 'founded-elsewhere' });
  expect(vi.mocked(probe).mock.calls.length).toBeLessThan(CONNECTIONS_PER_ADDRESS.burst);
});
