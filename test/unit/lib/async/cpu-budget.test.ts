import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { CpuBudget } from '../../../../src/lib/async/cpu-budget.ts';

beforeEach(() => void vi.useFakeTimers({ toFake: ['performance'] }));
afterEach(() => {
  vi.useRealTimers();
  vi.restoreAllMocks();
});

/** Runs a task that computes for this long. */
function compute(budget: CpuBudget, ms: number) {
  vi.spyOn(process, 'cpuUsage').mockReturnValue({ user: ms * 1_000, system: 0 });
  return budget.charge(async () => void vi.advanceTimersByTime(ms));
}

it('the CPU budget allows a burst without delay, then limits a task to its share', async () => {
  const budget = new CpuBudget({ share: 0.25, burstMs: 50 });
  await compute(budget, 50);
  expect(budget.waitMs).toBe(0);
  const startMs = performance.now();
  for (let run = 0; run < 100; run++) {
    await compute(budget, 80);
    vi.advanceTimersByTime(budget.waitMs);
  }
  expect((100 * 80) / (performance.now() - startMs)).toBeCloseTo(0.25, 2);
});

it('the CPU budget does not accumulate delay from runs that skipped their wait', async () => {
  const budget = new CpuBudget({ share: 0.25, burstMs: 50 });
  for (let run = 0; run < 100; run++) await compute(budget, 80);
  expect(budget.waitMs).toBe(3 * 80);
});

it('the CPU budget delays a task by at most two seconds, however expensive its last run was', async () => {
  const budget = new CpuBudget({ share: 0.25, burstMs: 50 });
  await compute(budget, 5_000);
  expect(budget.waitMs).toBe(2_000);
});
