/** Measures the CPU time that a process and its children spend on one event, however long a busy machine makes them wait. */
import { readFileSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { processMicroseconds } from './cpu-time.ts';
import { sum } from './statistics.ts';

const SAMPLE_MS = 100;
/** The work is done when the processes were asleep in most of this many samples, and in the last. */
const SAMPLES = 10;
const WAIT_MS_MAX = 30_000;

export interface Work {
  readonly cpuMs: number;
  readonly elapsedMs: number;
}

/** Calls `cause`, and waits for at least `minMs` and until the work is done. */
export async function measureWork(pid: number, minMs: number, cause?: () => unknown): Promise<Work> {
  const startMs = performance.now();
  const before = sum(readTree(pid, processMicroseconds));
  await cause?.();
  await delay(minMs - SAMPLES * SAMPLE_MS);
  const busy: boolean[] = [];
  while (performance.now() - startMs < WAIT_MS_MAX && !hasCalmedDown(busy)) {
    await delay(SAMPLE_MS);
    busy.push(readTree(pid, isRunnable).includes(true));
  }
  const after = sum(readTree(pid, processMicroseconds));
  return { cpuMs: (after - before) / 1_000, elapsedMs: performance.now() - startMs };
}

function hasCalmedDown(busy: readonly boolean[]): boolean {
  const asleep = busy.slice(-SAMPLES).filter((isBusy) => !isBusy);
  return busy.length >= SAMPLES && busy.at(-1) === false && asleep.length > SAMPLES / 2;
}

function isRunnable(pid: number): boolean {
  return !/^State:\s+S/m.test(readFileSync(`/proc/${pid}/status`, 'utf8'));
}

/** Reads something of a process and of each of its children. */
export function readTree<T>(pid: number, read: (pid: number) => T): readonly T[] {
  const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').split(' ').filter(Boolean);
  try {
    return [pid, ...children.map(Number)].map(read);
  } catch {
    // A child has just ended, and its time now counts for its parent.
    return readTree(pid, read);
  }
}
