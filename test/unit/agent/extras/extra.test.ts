/** The backoff of an extra, and what its failed starts leave behind. */
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { Extra, type ExtraOptions } from '../../../../src/agent/extras/extra.ts';
import { problem } from '../../../../src/api/problems/catalogue.ts';
import { OnDemand } from '../../../../src/lib/async/on-demand.ts';
import { isBug } from '../../../../src/lib/async/supervisor.ts';
import { Worker } from '../../../../src/lib/async/worker.ts';
import { HostError } from '../../../../src/lib/errors.ts';
import { createLog } from '../../../../src/lib/logging/log.ts';
import { unixAddress } from '../../../../src/linux/systemd/sd-notify.ts';

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

const ignore = (): undefined => undefined;

function started(start: ExtraOptions['start'], write: (line: string) => void = ignore): Extra {
  const log = createLog({ level: 'error', format: 'json', colours: false }, { write });
  const extra = new Extra({ name: 'sample', start, onFatal: null, onRestart: ignore, log });
  onTestFinished(() => extra.close());
  extra.start();
  return extra;
}

/** A function that throws, and the seconds at which it was called. */
function thrower(error: Error = new TypeError('planted')) {
  const startMs = performance.now();
  const seconds: number[] = [];
  const fail = (): never => {
    seconds.push(Math.round((performance.now() - startMs) / 1000));
    throw error;
  };
  return { seconds, fail };
}

test('a start is repeated after doubling pauses until the extra is closed, and leaves no worker running', async () => {
  const { seconds, fail } = thrower();
  const run = vi.fn(async () => undefined);
  const extra = started(() => {
    new Worker({ run, intervalMs: 100, onError: ignore });
    return fail();
  });
  await vi.advanceTimersByTimeAsync(100_000);
  await extra.close();
  await vi.advanceTimersByTimeAsync(100_000);
  expect(seconds).toEqual([0, 1, 3, 7, 15, 31, 61, 91]);
  expect(run).not.toHaveBeenCalled();
});

test('a rejection restarts the extra even if it cannot be closed, and a stable run resets the backoff', async () => {
  const { fail } = thrower();
  const extra = started((parts) => void parts.add({ close: fail }));
  for (let round = 0; round < 3; round += 1) {
    extra.notify(async () => fail());
    await vi.advanceTimersByTimeAsync(900);
    expect(extra.problems).toMatchObject([{ code: 'feature-failed' }]);
    await vi.advanceTimersByTimeAsync(200);
    expect(extra.problems).toEqual([]);
    await vi.advanceTimersByTimeAsync(60_000);
  }
});

test.each([
  ['backs off after a bug, which is reported', new Error('planted'), [0, 1, 3], 1],
  ['keeps its pace after a fault of the host', new HostError('no socket'), [0, 1, 2, 3], 0],
  [
    'keeps its pace after a system error',
    Object.assign(new Error('full'), { code: 'ENOSPC' }),
    [0, 1, 2, 3],
    0,
  ],
])('a worker %s', async (_, error, expected, problems) => {
  const { seconds, fail } = thrower(error);
  const extra = started(() => void new Worker({ run: async () => fail(), onError: ignore }).wake());
  await vi.advanceTimersByTimeAsync(3_500);
  expect(seconds).toEqual(expected);
  expect(extra.problems).toHaveLength(problems);
});

test('a resource on demand whose constructor throws is a failure of its extra', async () => {
  const { fail } = thrower();
  const extra = started((parts) => void parts.add(new OnDemand(async () => fail(), 100)).get());
  await vi.advanceTimersByTimeAsync(0);
  expect(extra.problems).toMatchObject([{ code: 'feature-failed' }]);
});

test('a report that throws is logged once, and hides no other problem', () => {
  const write = vi.fn();
  const extra = started((parts) => {
    parts.report(thrower().fail);
    parts.report(() => problem('containers-stale', { hosts: ['b'] }));
    return {};
  }, write);
  for (let round = 0; round < 2; round += 1)
    expect(extra.problems.map(({ code }) => code)).toEqual(['feature-failed', 'containers-stale']);
  expect(write.mock.calls).toEqual([[expect.stringContaining('TypeError: planted')]]);
});

test.each<[string, boolean, () => unknown]>([
  ['a number out of range', true, () => Buffer.alloc(1).writeUInt8(256)],
  ['a read beyond a buffer', true, () => Buffer.alloc(1).readUInt32LE()],
  ['an argument of the wrong type', true, () => Buffer.from(Object())],
  ['unchecked JSON', true, () => JSON.parse('{')],
  ['invalid UTF-8', false, () => new TextDecoder('utf-8', { fatal: true }).decode(Buffer.of(255))],
  ['a long socket path', false, () => unixAddress('/run'.repeat(30))],
])('%s counts as a bug: %s', async (_, expected, fail) => {
  expect(await Promise.resolve().then(fail).catch(isBug)).toBe(expected);
});
