/** The web UI waits for a dead host once, not on every update. */
import { setImmediate } from 'node:timers/promises';
import { expect, test } from 'vitest';
import type { HostAnswer } from '../../../src/api/answers.ts';
import { withoutWaitingForSilent } from '../../../src/ui/silent-hosts.ts';

const SILENT: HostAnswer = { status: null, reason: 'silent' };
const BACK: HostAnswer = { status: null, reason: 'old' };

test('a silent host is asked once at a time in the background, until it responds', async () => {
  const requests: ((answer: HostAnswer) => void)[] = [];
  const ask = withoutWaitingForSilent(() => new Promise((resolve) => requests.push(resolve)));
  const first = ask('a');
  requests[0]?.(SILENT);
  expect([await first, await ask('a'), await ask('a'), requests.length]).toEqual([SILENT, SILENT, SILENT, 2]);
  requests[1]?.(BACK);
  await setImmediate();
  const last = ask('a');
  requests[2]?.(BACK);
  expect(await last).toBe(BACK);
});
