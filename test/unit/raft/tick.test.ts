import * as fc from 'fast-check';
import { expect, it, vi } from 'vitest';
import { TICK_MS, untilTick } from '../../../raft/tick.ts';

it('a delay is aligned to a timer tick, is never zero, and is barely longer than requested', async () => {
  using now = vi.spyOn(performance, 'now');
  const property = fc.property(fc.nat(1e9), fc.integer({ min: TICK_MS, max: 1e8 }), (nowMs, pauseMs) => {
    now.mockReturnValue(nowMs);
    const ms = untilTick(pauseMs);
    expect((nowMs + ms) % TICK_MS).toBe(0);
    expect(ms).toBeGreaterThan(pauseMs - TICK_MS + 1);
    expect(ms).toBeLessThanOrEqual(pauseMs + 2);
  });
  await fc.assert(property);
});

it('a short delay is not aligned to a timer tick', () => {
  expect(untilTick(TICK_MS - 1)).toBe(TICK_MS - 1);
});

it('a delay of half a tick is shortened to end on the next timer tick', () => {
  using now = vi.spyOn(performance, 'now');
  const half = TICK_MS / 2;
  now.mockReturnValue(TICK_MS + half + 7);
  expect(untilTick(half, half)).toBe(half - 7);
});
