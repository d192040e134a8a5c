import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { HostPoll } from '../../../../../src/agent/extras/applications/host-poll.ts';
import { OnDemand } from '../../../../../src/lib/async/on-demand.ts';

beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] }));
afterEach(() => void vi.useRealTimers());

test('simultaneous viewers share one request to a host', async () => {
  const poll = new HostPoll<object>();
  const send = vi.fn(async () => ({ n: 1 }));
  await Promise.all([poll.refresh(send), poll.refresh(send)]);
  await poll.refresh(send);
  expect([send.mock.calls.length, poll.report]).toEqual([1, { n: 1 }]);
});

test('a host that stops responding keeps its last report, and no poll waits for its timeout', async () => {
  const poll = new HostPoll<object>();
  await poll.refresh(async () => ({ n: 1 }));
  const hang = (): Promise<'unreachable'> =>
    new Promise((resolve) => setTimeout(resolve, 3_000, 'unreachable'));
  await vi.advanceTimersByTimeAsync(1_000);
  let ended = 0;
  for (let polls = 1; polls <= 10; polls++) {
    void poll.refresh(hang).then(() => ended++);
    await vi.advanceTimersByTimeAsync(1_000);
    expect(ended).toBe(polls);
  }
  expect([poll.failure, poll.report]).toEqual(['unreachable', { n: 1 }]);
});

test('a resource on demand exists from its first use until it has been idle, and leaves no timer', async () => {
  const events: string[] = [];
  const resource = new OnDemand(async () => {
    events.push('created');
    return { [Symbol.dispose]: () => void events.push('disposed') };
  }, 10_000);
  expect([events, vi.getTimerCount()]).toEqual([[], 0]);
  for (let uses = 0; uses < 3; uses++) {
    await resource.get();
    await vi.advanceTimersByTimeAsync(9_000);
  }
  expect(events).toEqual(['created']);
  await vi.advanceTimersByTimeAsync(1_000);
  expect([events, vi.getTimerCount()]).toEqual([['created', 'disposed'], 0]);
});

test('a viewer that polls rarely does not wait again for the timeout of an unreachable host', async () => {
  const poll = new HostPoll<object>();
  await poll.refresh(async () => 'unreachable');
  await vi.advanceTimersByTimeAsync(5_000);
  const ended = vi.fn();
  void poll.refresh(() => new Promise(() => undefined)).then(ended);
  await vi.advanceTimersByTimeAsync(1_000);
  expect(ended).toHaveBeenCalled();
});
