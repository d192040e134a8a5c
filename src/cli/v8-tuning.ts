/**
 * Tunes V8 for an agent, which runs for months and is idle nearly all the time. The flags are set at run time, once the
 * agent is ready, because any V8 flag invalidates the compile cache of Node's own modules and would slow the start.
 */
import { setFlagsFromString } from 'node:v8';

const SMALL_HEAP = ['--optimize-for-size', '--semi-space-growth-factor=1'];
const CHECK_MS = 5_000;
/** The share of a core above which the agent counts as busy. An idle agent takes less than a fifth of this. */
const BUSY_SHARE = 0.05;

/**
 * Keeps the heap small, and leaves the optimising compiler off until the agent is busy for the first time. In an idle agent
 * that compiler takes several megabytes, and more time than it saves.
 */
export function tuneV8(): void {
  for (const flag of [...SMALL_HEAP, '--no-opt']) setFlagsFromString(flag);
  let before = cpuMs();
  const timer = setInterval(() => {
    const usedMs = cpuMs() - before;
    before += usedMs;
    if (usedMs < BUSY_SHARE * CHECK_MS) return;
    setFlagsFromString('--opt');
    clearInterval(timer);
  }, CHECK_MS).unref();
}

function cpuMs(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1_000;
}
