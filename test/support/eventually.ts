/** Polls for a condition that no event announces. The deadline allows for a busy machine. */
import { setTimeout as delay } from 'node:timers/promises';
import { type Expected, matches, mismatch } from './expected.ts';

const PAUSE_MIN_MS = 25;
const PAUSE_MAX_MS = 400;

/**
 * Resolves with the first answer of `ask` that is not undefined. If none comes in time, the error that `ask` threw last is
 * the cause of the rejection. The pause grows with the time waited, because most polls start a process.
 */
export async function eventually<T>(
  what: string,
  ask: () => Promise<T | undefined> | T | undefined,
  timeoutMs = 60_000,
): Promise<T> {
  const startMs = performance.now();
  for (;;) {
    let cause: unknown;
    try {
      const answer = await ask();
      if (answer !== undefined) return answer;
    } catch (error) {
      cause = error;
    }
    const waitedMs = performance.now() - startMs;
    if (waitedMs > timeoutMs) {
      const reason = cause instanceof Error ? `\n${cause.message}` : '';
      throw new Error(`${what}: not within ${timeoutMs} ms${reason}`, { cause });
    }
    await delay(Math.min(PAUSE_MAX_MS, Math.max(PAUSE_MIN_MS, waitedMs / 5)));
  }
}

/** Waits until `holds` returns true. */
export async function until(
  what: string,
  holds: () => Promise<boolean> | boolean,
  timeoutMs?: number,
): Promise<void> {
  await eventually(what, async () => (await holds()) || undefined, timeoutMs);
}

/** Waits until `check` no longer throws, so that the failure shows the difference that `expect` found. */
export async function passes(what: string, check: () => Promise<unknown>, timeoutMs?: number): Promise<void> {
  await eventually(what, () => check().then(() => true), timeoutMs);
}

/**
 * Waits until the value of `read` matches `expected`, and resolves with that value. The failure shows both.
 *
 *     await becomes('the members on b', () => b.memberNames(), ['a', 'b']);
 */
export async function becomes<T>(
  what: string,
  read: () => Promise<T> | T,
  expected: NoInfer<Expected<T>>,
  timeoutMs?: number,
): Promise<T> {
  const check = async (): Promise<{ readonly value: T }> => {
    const value = await read();
    if (matches(value, expected)) return { value };
    throw mismatch(expected, value);
  };
  return (await eventually(what, check, timeoutMs)).value;
}

/**
 * Marks a deliberate single read of state that can lag. That is right where waiting would weaken the test, because the
 * value must hold when a command returns or must never change; and for a baseline or an id, about which nothing is asserted.
 */
export function readOnce<T>(read: Promise<T>): Promise<T> {
  return read;
}
