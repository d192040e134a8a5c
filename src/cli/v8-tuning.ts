/**
 * Tunes V8 for an agent, which runs for months and is idle nearly all the time. The flags are set at run time, after the
 * program is loaded, because any V8 flag invalidates the compile cache of Node's own modules.
 */
import { setFlagsFromString } from 'node:v8';
import { untilTick } from '../../raft/tick.ts';

const CHECK_MS = 1_000;
/** An agent counts as busy once it has used this share of a core, and BURST_MS more. A start and a few joins take less. */
const BUSY_SHARE = 0.05;
const BURST_MS = 2_000;

/**
 * Leaves the optimising compiler off until the agent is busy for the first time. That compiler slows a start, and takes 8 MB
 * to save an idle agent a fifth of a percent of a core.
 */
export function optimiseOnlyWhenBusy(): void {
  setFlagsFromString('--no-opt');
  const checkLater = (creditMs: number, usedMs: number): void => {
    setTimeout(() => {
      const nowUsedMs = cpuMs();
      const leftMs = Math.min(BURST_MS, creditMs + BUSY_SHARE * CHECK_MS) - (nowUsedMs - usedMs);
      if (leftMs < 0) setFlagsFromString('--opt');
      else checkLater(leftMs, nowUsedMs);
    }, untilTick(CHECK_MS)).unref();
  };
  checkLater(BURST_MS, cpuMs());
}

/** Makes V8 collect garbage instead of growing the heap. That would slow a start, so it is for an agent that is ready. */
export function keepHeapSmall(): void {
  for (const flag of ['--optimize-for-size', '--semi-space-growth-factor=1']) setFlagsFromString(flag);
}

function cpuMs(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1_000;
}
