import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { DIAL_BACKOFF_MS_MAX, DIALS } from '../../../../raft/limits.ts';
import { TokenBucket } from '../../../../raft/token-bucket.ts';
import { Redialer } from '../../../../raft/transport/redial.ts';

beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] }));
afterEach(() => void vi.useRealTimers());

/** The diallers of a voter that has just started and has 500 peers. Every attempt succeeds. */
function voter() {
  const rate = new TokenBucket(DIALS);
  const connected = new Set<number>();
  const dialled: number[] = [];
  const diallers = Array.from({ length: 500 }, (_, peer) => {
    const dial = async () => {
      dialled.push(peer);
      connected.add(peer);
    };
    return new Redialer({ rate, dial, isNeeded: () => !connected.has(peer), onFailure: () => undefined });
  });
  for (const dialler of diallers) dialler.start(0);
  return { diallers, dialled, connected };
}

it('the transport dials hundreds of peers one at a time, in order', async () => {
  const { diallers, dialled } = voter();
  await vi.advanceTimersByTimeAsync(10 * DIALS.intervalMs);
  expect(dialled).toHaveLength(DIALS.burst + 10);
  await vi.runAllTimersAsync();
  expect(dialled).toEqual([...diallers.keys()]);
});

it("the dial queue keeps its order when this host's addresses change repeatedly", async () => {
  const { diallers, dialled } = voter();
  await vi.advanceTimersByTimeAsync(1);
  for (let change = 0; change < 3; change++)
    for (const dialler of diallers.slice(DIALS.burst)) dialler.soon();
  await vi.advanceTimersByTimeAsync(diallers.length * DIALS.intervalMs);
  expect(dialled).toEqual([...diallers.keys()]);
});

it('a waiting request skips the dial queue, and an already connected peer is not dialled', async () => {
  const { diallers, dialled, connected } = voter();
  await vi.advanceTimersByTimeAsync(0);
  connected.add(400);
  await diallers[499]?.now();
  expect(dialled.at(-1)).toBe(499);
  await vi.runAllTimersAsync();
  expect(dialled).not.toContain(400);
  expect(dialled).toHaveLength(499);
});

it('a peer that connects by itself is dialled less often only with low priority, or if it never accepted a connection', async () => {
  const attemptsInAnHour = async (acceptsFirst: boolean, hasLowPriority = false): Promise<number> => {
    let attempts = 0;
    const dialler = new Redialer({
      rate: new TokenBucket(DIALS),
      dial: async () => {
        if (attempts++ > 0 || !acceptsFirst) throw new Error('timed out');
      },
      isNeeded: () => true,
      connectsByItself: () => true,
      hasLowPriority: () => hasLowPriority,
      onFailure: () => undefined,
    });
    await dialler.now().catch(() => undefined);
    dialler.start(0);
    await vi.advanceTimersByTimeAsync(3_600_000);
    dialler.stop();
    return attempts;
  };
  expect(await attemptsInAnHour(false)).toBeLessThan(30);
  expect(await attemptsInAnHour(true)).toBeGreaterThan(1_000);
  const attempts = await attemptsInAnHour(true, true);
  expect(attempts).toBeGreaterThan(60);
  expect(attempts).toBeLessThan(135);
});

it.each([
  { session: 'a stable session resets', livedMs: DIAL_BACKOFF_MS_MAX + 1, promptDials: 1 },
  { session: 'a short session keeps', livedMs: DIAL_BACKOFF_MS_MAX, promptDials: 0 },
])('$session the backoff of earlier failures', async ({ livedMs, promptDials }) => {
  const dial = vi.fn<() => Promise<void>>().mockRejectedValue(new Error('refused'));
  const dialler = new Redialer({
    rate: new TokenBucket(DIALS),
    dial,
    isNeeded: () => true,
    onFailure: () => undefined,
  });
  dialler.start(0);
  await vi.advanceTimersByTimeAsync(60_000);
  dial.mockResolvedValue();
  await vi.runAllTimersAsync();
  dial.mockClear();

  dialler.lost(livedMs);
  dialler.start(0);
  await vi.advanceTimersByTimeAsync(1);
  expect(dial).toHaveBeenCalledTimes(promptDials);
  dialler.stop();
});

it('a restart replaces an attempt that hangs, but not one that has just begun', async () => {
  const signals: AbortSignal[] = [];
  const dialler = new Redialer({
    rate: new TokenBucket(DIALS),
    dial: (_, signal) => {
      signals.push(signal);
      return new Promise((_, reject) => signal.addEventListener('abort', reject));
    },
    isNeeded: () => true,
    onFailure: () => undefined,
  });
  dialler.restart();
  dialler.restart();
  await vi.advanceTimersByTimeAsync(1_000);
  expect(signals.map(({ aborted }) => aborted)).toEqual([false]);
  dialler.restart();
  await vi.advanceTimersByTimeAsync(0);
  expect(signals.map(({ aborted }) => aborted)).toEqual([true, false]);
  dialler.stop();
  dialler.restart();
  await vi.runAllTimersAsync();
  expect(signals.map(({ aborted }) => aborted)).toEqual([true, true]);
});

it('the backoff factor delays repeated attempts, but not the first attempt', async () => {
  const dial = vi.fn<() => Promise<void>>().mockRejectedValue(new Error('refused'));
  const rate = new TokenBucket(DIALS);
  const dialler = new Redialer({
    rate,
    dial,
    isNeeded: () => true,
    backoffFactor: () => 30,
    onFailure: () => undefined,
  });
  dialler.start(0);
  await vi.advanceTimersByTimeAsync(1_499);
  expect(dial).toHaveBeenCalledTimes(1);
  await vi.advanceTimersByTimeAsync(1_502);
  expect(dial).toHaveBeenCalledTimes(2);
  dialler.stop();
});

it('an attempt waits while too many handshakes are under way', async () => {
  const dial = vi.fn<() => Promise<void>>().mockResolvedValue();
  const isCongested = vi.fn(() => true);
  const rate = new TokenBucket(DIALS);
  new Redialer({ rate, dial, isNeeded: () => true, isCongested, onFailure: () => undefined }).start(0);
  await vi.advanceTimersByTimeAsync(1_000);
  expect(dial).not.toHaveBeenCalled();
  isCongested.mockReturnValue(false);
  await vi.runAllTimersAsync();
  expect(dial).toHaveBeenCalledTimes(1);
});

it.each([
  [1, 2_000],
  [2, 8_000],
  [4, 32_000],
  [31, 60_000],
])(
  'a backoff factor of %i lets the pauses for an overloaded peer grow to %i ms',
  async (factor, longestMs) => {
    const dial = vi.fn<() => Promise<void>>().mockRejectedValue(new Error('timed out'));
    const rate = new TokenBucket(DIALS);
    const dialler = new Redialer({
      rate,
      dial,
      isNeeded: () => true,
      backoffFactor: () => factor,
      isPeerOverloaded: () => true,
      onFailure: () => undefined,
    });
    dialler.start(0);
    await vi.advanceTimersByTimeAsync(600_000);
    dial.mockClear();
    await vi.advanceTimersByTimeAsync(20 * longestMs);
    expect(dial.mock.calls.length).toBeGreaterThanOrEqual(20);
    expect(dial.mock.calls.length).toBeLessThanOrEqual(40);
    dialler.stop();
  },
);

it.each([
  ['at its address', 0, 12_000],
  ['at the last of four addresses', 3, 48_000],
])('96 learners reach a voter that restarts %s', async (_, address, withinMs) => {
  let isUp = false;
  let connected = 0;
  const dial = async (attempt: number): Promise<void> => {
    if (!isUp || attempt % 4 !== address) throw new Error('refused');
    connected += 1;
  };
  const options = { dial, isNeeded: () => true, backoffFactor: () => 3, onFailure: () => undefined };
  for (let n = 0; n < 96; n++) new Redialer({ ...options, rate: new TokenBucket(DIALS) }).start(0);
  await vi.advanceTimersByTimeAsync(120_000);
  isUp = true;
  await vi.advanceTimersByTimeAsync(withinMs);
  expect(connected).toBe(96);
});
