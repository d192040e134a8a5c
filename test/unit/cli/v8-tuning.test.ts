import { setFlagsFromString } from 'node:v8';
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { V8Tuning } from '../../../src/cli/v8-tuning.ts';

vi.mock('node:v8', () => ({ setFlagsFromString: vi.fn() }));

beforeEach(() => void vi.useFakeTimers());
afterEach(() => {
  vi.useRealTimers();
  vi.restoreAllMocks();
  vi.mocked(setFlagsFromString).mockClear();
});

const flags = () => vi.mocked(setFlagsFromString).mock.calls.flat();

/** Lets time pass in which the process uses this share of a core. */
async function run(seconds: number, share: number) {
  vi.spyOn(process, 'cpuUsage').mockReturnValue({ user: share * 1e6, system: 0 });
  await vi.advanceTimersByTimeAsync(seconds * 1_000);
}

it('V8 is tuned for low memory during start and a few joins, and for speed once the agent is busy', async () => {
  const tuning = new V8Tuning();
  await run(1, 0.9);
  tuning.endStart();
  for (let join = 0; join < 20; join++) {
    await run(60, 0.01);
    await run(1, 0.5);
  }
  expect(flags()).toEqual(['--no-opt', '--optimize-for-size', '--semi-space-growth-factor=1']);
  await run(30, 0.15);
  expect(flags()).toContain('--opt');
  expect(vi.getTimerCount()).toBe(0);
});

it('V8 is not tuned for low memory if the agent became busy during its start', async () => {
  const tuning = new V8Tuning();
  await run(4, 1);
  tuning.endStart();
  expect(flags()).toContain('--opt');
  expect(flags()).not.toContain('--semi-space-growth-factor=1');
});
