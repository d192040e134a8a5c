import koffi from 'koffi';
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { startTrimming } from '../../../src/linux/malloc-trim.ts';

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
  startTrimming();
  for (const block of blocks) if (!kept.includes(block)) free(block);
  const before = process.memoryUsage.rss();
  vi.runOnlyPendingTimers();
  expect(before - process.memoryUsage.rss()).toBeGreaterThan((blocks.length * BLOCK_BYTES) / 2);
});

test("nothing runs with a C library that lacks glibc's calls", () => {
  startTrimming(null);
  expect(vi.getTimerCount()).toBe(0);
});
