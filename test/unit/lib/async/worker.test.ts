/** The rules of every background task, for any order of wakes, results and passing time. */
import * as fc from 'fast-check';
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { Worker } from '../../../../src/lib/async/worker.ts';

const RETRY_MS = 50;

beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] }));
afterEach(() => void vi.useRealTimers());

interface Run {
  readonly startMs: number;
  readonly endMs: number;
  readonly hasFailed: boolean;
}

/** A task whose runs last until the test ends them. */
class Task {
  readonly runs: Run[] = [];
  readonly reported: unknown[] = [];
  readonly worker: Worker;
  end: ((error?: Error) => void) | null = null;

  constructor(intervalMs?: number) {
    this.worker = new Worker({
      run: (signal) => this.#run(signal),
      ...(intervalMs !== undefined && { intervalMs }),
      retryMs: RETRY_MS,
      onError: (error) => void this.reported.push(error),
    });
  }

  #run(signal: AbortSignal): Promise<void> {
    expect(this.end, 'a run while another one is under way').toBeNull();
    const startMs = performance.now();
    return new Promise((resolve, reject) => {
      this.end = (error) => {
        this.end = null;
        this.runs.push({ startMs, endMs: performance.now(), hasFailed: error !== undefined });
        if (error === undefined) resolve();
        else reject(error);
      };
      signal.addEventListener('abort', () => this.end?.(new Error('aborted')));
    });
  }

  /** Lets time pass, and ends each run at once and well. */
  async rest(ms: number): Promise<void> {
    for (let passed = 0; passed <= ms; passed++) {
      this.end?.();
      await vi.advanceTimersByTimeAsync(1);
    }
  }
}

const steps = fc.array(
  fc.oneof(
    fc.record({ kind: fc.constant('wake' as const), ms: fc.constantFrom(0, 1, 20, 60) }),
    fc.record({ kind: fc.constant('pass' as const), ms: fc.constantFrom(0, 1, 20, 60) }),
    fc.record({ kind: fc.constantFrom('finish' as const, 'succeed' as const, 'fail' as const) }),
  ),
  { maxLength: 40 },
);

it('a worker handles every wake-up in time, runs serially, and backs off after a failure', async () => {
  const property = fc.property(steps, async (all) => {
    const task = new Task();
    const wakes: { readonly atMs: number; readonly delayMs: number }[] = [];
    const finishes: { readonly atMs: number; doneMs: number }[] = [];
    for (const step of all) {
      const atMs = performance.now();
      if (step.kind === 'pass') await vi.advanceTimersByTimeAsync(step.ms);
      else if (step.kind === 'succeed') task.end?.();
      else if (step.kind === 'fail') task.end?.(new Error('no'));
      else if (step.kind === 'wake') {
        task.worker.wake(step.ms);
        wakes.push({ atMs, delayMs: step.ms });
      } else {
        const finish = { atMs, doneMs: Number.POSITIVE_INFINITY };
        finishes.push(finish);
        void task.worker.finish().then(() => {
          finish.doneMs = performance.now();
        });
      }
      await vi.advanceTimersByTimeAsync(0);
    }
    await task.rest(200);
    const { runs } = task;
    for (const { atMs, delayMs } of wakes) {
      const served = runs.findIndex(({ startMs }) => startMs >= atMs);
      const freeMs = runs[served - 1]?.endMs ?? 0;
      expect(runs[served]?.startMs).toBeLessThanOrEqual(Math.max(atMs + delayMs, freeMs + RETRY_MS) + 1);
    }
    for (const { atMs, doneMs } of finishes)
      expect(runs.some(({ startMs, endMs }) => startMs >= atMs && endMs <= doneMs && doneMs < 1e15)).toBe(
        true,
      );
    for (const [index, { endMs, hasFailed }] of runs.entries()) {
      const next = runs[index + 1];
      const isAwaited = finishes.some(({ atMs, doneMs }) => doneMs >= endMs && atMs <= (next?.startMs ?? 0));
      if (hasFailed && !isAwaited) expect(next?.startMs).toBeGreaterThanOrEqual(endMs + RETRY_MS);
    }
    await task.worker.close();
  });
  await fc.assert(property, { numRuns: 300 });
});

it('a worker runs once per interval, counted from the end of the last run', async () => {
  const task = new Task(100);
  await vi.advanceTimersByTimeAsync(99);
  expect(task.end).toBeNull();
  await vi.advanceTimersByTimeAsync(30);
  task.end?.();
  await vi.advanceTimersByTimeAsync(99);
  expect(task.end).toBeNull();
  await vi.advanceTimersByTimeAsync(1);
  expect(task.end).not.toBeNull();
  await task.worker.close();
});

it('a worker reports a failure once, and exposes it until the task succeeds', async () => {
  const task = new Task();
  task.worker.wake();
  for (const message of ['full', 'full', 'broken', undefined, 'broken']) {
    await vi.advanceTimersByTimeAsync(RETRY_MS);
    task.end?.(message === undefined ? undefined : new Error(message));
    await vi.advanceTimersByTimeAsync(0);
    expect(task.worker.error).toEqual(message === undefined ? null : new Error(message));
    task.worker.wake();
  }
  expect(task.reported).toEqual(['full', 'broken', 'broken'].map((message) => new Error(message)));
  await task.worker.close();
});

it('closing a worker aborts and awaits the current run, and starts no other', async () => {
  const task = new Task(10);
  task.worker.wake();
  await vi.advanceTimersByTimeAsync(0);
  const finished = task.worker.finish();
  task.worker.wake();
  await task.worker.close();
  await finished;
  expect([task.runs.length, task.reported]).toEqual([1, []]);
  task.worker.wake();
  await task.worker.finish();
  await vi.advanceTimersByTimeAsync(1_000);
  expect([task.runs.length, task.end]).toEqual([1, null]);
});

it('calls a run periodic only if no wake, finish or failure has asked for it', async () => {
  const run = vi.fn(async (_: AbortSignal, _isPeriodic: boolean) => undefined);
  await using worker = new Worker({ run, intervalMs: 100, onError: () => undefined });
  const isNextPeriodic = async (): Promise<boolean | undefined> => {
    await vi.advanceTimersToNextTimerAsync();
    return run.mock.lastCall?.[1];
  };
  expect([await isNextPeriodic(), await isNextPeriodic()]).toEqual([false, true]);
  worker.wake(500);
  expect(await isNextPeriodic()).toBe(false);
  run.mockRejectedValueOnce(new Error('failed'));
  expect([await isNextPeriodic(), await isNextPeriodic()]).toEqual([true, false]);
  await worker.finish();
  expect(run.mock.lastCall?.[1]).toBe(false);
});

it('a run that wakes its worker before its first await is not overlapped by the next', async () => {
  const ends: (() => void)[] = [];
  const run = (): Promise<void> => {
    if (ends.length === 0) worker.wake(10);
    return new Promise((resolve) => ends.push(resolve));
  };
  const worker = new Worker({ run, onError: () => undefined });
  worker.wake();
  await vi.advanceTimersByTimeAsync(100);
  expect(ends).toHaveLength(1);
  ends[0]?.();
  await vi.advanceTimersByTimeAsync(1);
  expect(ends).toHaveLength(2);
});
