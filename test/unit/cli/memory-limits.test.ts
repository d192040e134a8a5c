/** The limits of an agent's process. glibc's settings outlast a test, and `vi.mock` gives this file a process of its own. */
import koffi from 'koffi';
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { memoryLimits } from '../../../src/cli/start/memory-limits.ts';
import { limitV8Memory, limitV8MemoryOfLongStart } from '../../../src/lib/program/v8-memory.ts';
import { startTrimming } from '../../../src/linux/syscalls/malloc-trim.ts';

vi.mock('../../../src/lib/program/v8-memory.ts');

const libc = koffi.load(null);
const malloc: (bytes: number) => unknown = libc.func('void *malloc(size_t)');
const memset: (block: unknown, value: number, bytes: number) => unknown = libc.func(
  'void *memset(void *, int, size_t)',
);
const free: (block: unknown) => void = libc.func('void free(void *)');
const BLOCK_BYTES = 64 << 10;

beforeEach(() => void vi.useFakeTimers({ toFake: ['setInterval'] }));
afterEach(() => void vi.useRealTimers());

test('freed memory between blocks that are still in use goes back to the kernel', () => {
  const blocks = Array.from({ length: 1_000 }, () => memset(malloc(BLOCK_BYTES), 1, BLOCK_BYTES));
  const kept = blocks.filter((_, index) => index % 50 === 49);
  onTestFinished(() => {
    for (const block of kept) free(block);
  });
  memoryLimits.onStart();
  for (const block of blocks) if (!kept.includes(block)) free(block);
  const before = process.memoryUsage.rss();
  vi.runOnlyPendingTimers();
  expect(before - process.memoryUsage.rss()).toBeGreaterThan((blocks.length * BLOCK_BYTES) / 2);
});

test("V8's heap is limited during a long start, and fully once the agent is ready", () => {
  memoryLimits.onStart();
  expect(limitV8MemoryOfLongStart).toHaveBeenCalled();
  expect(limitV8Memory).not.toHaveBeenCalled();
  memoryLimits.onReady();
  expect(limitV8Memory).toHaveBeenCalledOnce();
});

test("nothing runs with a C library that lacks glibc's calls", () => {
  startTrimming(null);
  expect(vi.getTimerCount()).toBe(0);
});
