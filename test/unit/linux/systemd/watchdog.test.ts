import { expect, onTestFinished, test, vi } from 'vitest';
import { startWatchdog } from '../../../../src/linux/systemd/watchdog.ts';
import { notifySocket } from '../../../support/fakes/notify-socket.ts';

function runFor(seconds: number, environment: NodeJS.ProcessEnv) {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const { name, received } = notifySocket();
  const errors: string[] = [];
  startWatchdog({ NOTIFY_SOCKET: name, ...environment }, (error) => errors.push(String(error)));
  vi.advanceTimersByTime(seconds * 1_000);
  return { messages: received(), errors };
}

test.each([
  ["the unit's limit", {}, 30, 3],
  ["an administrator's WatchdogSec", { WATCHDOG_USEC: '12000000' }, 12, 6],
])('the watchdog sends keep-alives well within %s', (_, more, limit, count) => {
  const { messages } = runFor(10, { AGENT_WATCHDOG_SEC: '30', ...more });
  expect(messages).toEqual(Array(count).fill(`WATCHDOG_USEC=${limit}000000 WATCHDOG=1`));
});

test.each([
  ['under an older unit', undefined, []],
  ['with the limit 0', '0', []],
  ['with an invalid limit, and says so', '1min', [expect.stringContaining('"1min"')]],
])('the watchdog stays off %s', (_, AGENT_WATCHDOG_SEC, errors) => {
  expect(runFor(60, { AGENT_WATCHDOG_SEC })).toEqual({ messages: [], errors });
});

test('a systemd that reads nothing does not block the agent, and is reported once', () => {
  expect(runFor(10_000, { AGENT_WATCHDOG_SEC: '30' }).errors).toHaveLength(1);
});
