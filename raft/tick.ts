/**
 * Ticks: the multiples of TICK_MS on the monotonic clock. Periodic timers of one process end on ticks, so that the process
 * wakes once for all of them. For an idle process, waking up costs more than the work that it then does.
 */

export const TICK_MS = 250;
/** Node counts timers in whole milliseconds, so a timer may fire this much before its tick. */
const EARLY_MS = 2;

/**
 * Shortens a pause that begins now, so that it ends on a tick. A pause below TICK_MS stays as it is, unless `stepMs` names a
 * fraction of a tick for it to end on.
 */
export function untilTick(pauseMs: number, stepMs: number = TICK_MS): number {
  if (pauseMs < stepMs) return pauseMs;
  const nowMs = performance.now();
  return Math.floor((nowMs + EARLY_MS + pauseMs) / stepMs) * stepMs - nowMs;
}
