/** Waits for conditions that have no event. */
import { setTimeout as delay } from 'node:timers/promises';

/** Waits for `ms`, or until the signal aborts. Never rejects. */
export async function pause(ms: number, signal: AbortSignal): Promise<void> {
  await delay(ms, undefined, { signal }).catch(() => undefined);
}

/**
 * Waits until `isMet` returns true, and resolves with false if it never does. Checks now, after each
 * interval, and a last time when the signal aborts.
 */
export async function pollUntil(
  isMet: () => boolean | Promise<boolean>,
  signal: AbortSignal,
  intervalMs = 10,
): Promise<boolean> {
  while (!(await isMet())) {
    if (signal.aborted) return false;
    await pause(intervalMs, signal);
  }
  return true;
}
