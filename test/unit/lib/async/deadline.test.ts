import { setTimeout as delay } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { expect, it } from 'vitest';
import { deadline, untilAborted } from '../../../../src/lib/async/deadline.ts';

setFlagsFromString('--expose-gc');
const collect: () => void = runInNewContext('gc');

it('a deadline fires even if only its holder references it', async () => {
  const stop = new AbortController();
  const inner = deadline(50, stop.signal);
  const outer = deadline(60_000, inner);
  while (!outer.aborted) {
    collect();
    await delay(1);
  }
  expect(inner.reason).toMatchObject({ name: 'TimeoutError' });
  expect(outer.reason).toBe(inner.reason);
});

it('many pending deadlines on one signal cause no listener leak warning', async () => {
  const warnings: Error[] = [];
  const note = (warning: Error): number => warnings.push(warning);
  process.on('warning', note);
  const { signal } = new AbortController();
  for (let i = 0; i < 20; i++) deadline(60_000, signal);
  await delay(1); // a warning comes with the next tick
  process.off('warning', note);
  expect(warnings).toEqual([]);
});

it('a deadline aborts with its parent signal, even an already aborted one', () => {
  const stop = new AbortController();
  const before = deadline(60_000, stop.signal);
  expect(before.aborted).toBe(false);
  stop.abort(new Error('stop'));
  expect(before.reason).toBe(stop.signal.reason);
  expect(deadline(60_000, stop.signal).reason).toBe(stop.signal.reason);
});

it('a deadline ends the wait for unfinished work, and passes on an earlier result', async () => {
  const stop = new AbortController();
  expect(await untilAborted(Promise.resolve(7), stop.signal)).toBe(7);
  await expect(untilAborted(Promise.reject(new Error('no')), stop.signal)).rejects.toThrow('no');
  const endless = untilAborted(new Promise(() => undefined), stop.signal);
  stop.abort();
  expect(await endless).toBeUndefined();
  expect(await untilAborted(new Promise(() => undefined), stop.signal)).toBeUndefined();
});
