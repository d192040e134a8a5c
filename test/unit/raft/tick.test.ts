import fc from 'fast-check';
import { expect, it, vi } from 'vitest';
import { TICK_MS, untilTick } from '../../../raft/tick.ts';

it('ends a pause on a tick, never at once and hardly later than asked', () => {
  using now = vi.spyOn(performance, 'now');
  const property = fc.property(fc.nat(1e9), fc.integer({ min: TICK_MS, max: 1e8 }), (nowMs, pauseMs) => {
    now.mockReturnValue(nowMs);
    const ms = untilTick(pauseMs);
    expect((nowMs + ms) % TICK_MS).toBe(0);
    expect(ms).toBeGreaterThan(pauseMs - TICK_MS + 1);
    expect(ms).toBeLessThanOrEqual(pauseMs + 2);
  });
  fc.assert(property);
});

it('leaves a short pause as it is', () => {
  expect(untilTick(TICK_MS - 1)).toBe(TICK_MS - 1);
});

it('ends every other pause of half a tick on a tick', () => {
  using now = vi.spyOn(performance, 'now');
  const half = TICK_MS / 2;
  now.mockReturnValue(TICK_MS + half + 7);
  expect(untilTick(half, half)).toBe(half - 7);
});
