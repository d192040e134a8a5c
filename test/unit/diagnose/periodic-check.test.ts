import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { problem } from '../../../src/api/problems/catalogue.ts';
import type { Problem } from '../../../src/api/status.ts';
import { PeriodicCheck } from '../../../src/diagnose/periodic-check.ts';
import { supervise } from '../../../src/lib/async/supervisor.ts';
import { KernelError } from '../../../src/linux/kernel.ts';

const INTERVAL_MS = 30_000;
const MISSING = problem('device-missing', { device: 'flannel.1' });

const log = { error: vi.fn(), warn: vi.fn(), info: vi.fn(), debug: vi.fn() };
const unsubscribe = vi.fn();

class SampleCheck extends PeriodicCheck {
  readonly find = vi.fn(async (): Promise<readonly Problem[]> => [MISSING]);

  constructor(onError?: (error: unknown) => void) {
    super({ log, intervalMs: INTERVAL_MS, ...(onError && { onError }) });
    this.untilClosed(unsubscribe);
  }
}

beforeEach(() => {
  vi.useFakeTimers();
  vi.clearAllMocks();
});
afterEach(() => vi.useRealTimers());

test('recheck updates the problems without waiting for the interval', async () => {
  await using check = new SampleCheck();
  expect(check.problems).toEqual([]);
  expect(await check.recheck()).toBe(true);
  expect(check.problems).toEqual([MISSING]);
});

test('logs a lasting problem once, and again if it returns', async () => {
  await using check = new SampleCheck();
  await vi.advanceTimersByTimeAsync(3 * INTERVAL_MS);
  expect(log.error).toHaveBeenCalledOnce();

  check.find.mockResolvedValueOnce([]);
  await check.recheck();
  await check.recheck();
  expect(log.error).toHaveBeenCalledTimes(2);
});

test('keeps the last problems when a run fails', async () => {
  const onError = vi.fn();
  await using check = new SampleCheck(onError);
  await check.recheck();
  check.find.mockRejectedValue(new Error('interrupted'));
  await check.recheck();
  expect(onError).toHaveBeenCalledOnce();
  expect(check.problems).toEqual([MISSING]);
});

test('without onError, the supervisor gets the exception', async () => {
  const onFailure = vi.fn();
  const checks: SampleCheck[] = [];
  supervise({ workers: [], onFailure }, () => checks.push(new SampleCheck()));
  const bug = new TypeError('a bug');
  for (await using check of checks) {
    check.find.mockRejectedValue(bug);
    await check.recheck();
  }
  expect(onFailure).toHaveBeenCalledWith(bug);
});

test('close ends the subscriptions once, and nothing runs after it', async () => {
  const check = new SampleCheck();
  await check.close();
  await check.close();
  check.wake();
  await vi.advanceTimersByTimeAsync(INTERVAL_MS);
  expect(unsubscribe).toHaveBeenCalledOnce();
  expect(check.find).not.toHaveBeenCalled();
});

test.each([
  ['EINTR', 0],
  ['EBADMSG', 1],
])("passes the kernel's %s to its supervisor %d times", async (code, times) => {
  const onFailure = vi.fn();
  const checks: SampleCheck[] = [];
  supervise({ onFailure, workers: [] }, () => checks.push(new SampleCheck()));
  await using check = checks[0];
  check?.find.mockRejectedValue(new KernelError(code, 'list links', 'no list'));
  await check?.recheck();
  expect(onFailure).toHaveBeenCalledTimes(times);
});
