import { afterEach, expect, test, vi } from 'vitest';
import { STALL_SECONDS, watchForStalls } from '../../../../src/cluster/replica/stall-watch.ts';

afterEach(() => void vi.useRealTimers());

function watched() {
  vi.useFakeTimers();
  const changes: boolean[] = [];
  const disk = { write: (done: Promise<void>) => done };
  const storage = watchForStalls(Object(disk), (isStalled) => changes.push(isStalled));
  const write = (seconds: number, error?: Error): Promise<void> => {
    const done = new Promise<void>((resolve, reject) => {
      setTimeout(() => (error ? reject(error) : resolve()), seconds * 1_000);
    });
    return storage.write(Object(done));
  };
  return { changes, write };
}

test('a slow write is no stall', async () => {
  const { changes, write } = watched();
  await Promise.all([write(STALL_SECONDS - 0.5), vi.runAllTimersAsync()]);
  expect(changes).toEqual([]);
});

test('waiting behind slow writes that complete is no stall', async () => {
  const { changes, write } = watched();
  await Promise.all([write(3.5), write(7.5), vi.runAllTimersAsync()]);
  expect(changes).toEqual([]);
});

test('a stall is reported once, and lasts until the last overdue write has ended', async () => {
  const { changes, write } = watched();
  const writes = [write(10), write(20)];
  await vi.advanceTimersByTimeAsync(15_000);
  expect(changes).toEqual([true]);
  await Promise.all([...writes, vi.runAllTimersAsync()]);
  expect(changes).toEqual([true, false]);
});

test('an overdue write that fails is no recovery', async () => {
  const { changes, write } = watched();
  await Promise.all([expect(write(10, new Error('EIO'))).rejects.toThrow('EIO'), vi.runAllTimersAsync()]);
  expect(changes).toEqual([true]);
});

test('a write that takes twenty long turns of the event loop is no stall', async () => {
  vi.useFakeTimers();
  const onChange = vi.fn();
  // However long a turn takes, a timer fires only once in it.
  const write = async (): Promise<void> => {
    for (let turn = 0; turn < 20; turn++) await vi.advanceTimersToNextTimerAsync();
  };
  await watchForStalls(Object({ write }), onChange).write(Object({}));
  expect(onChange).not.toHaveBeenCalled();
});
