import { expect, test, vi } from 'vitest';
import { CatchUp } from '../../../src/cli/catch-up.ts';
import { EXIT } from '../../../src/lib/errors.ts';
import { fakeError } from '../../support/fakes/fake-error.ts';

test('a command catches up only once', async () => {
  const request = vi.fn().mockResolvedValue({});
  const catchUp = new CatchUp();
  await catchUp.before('why', request);
  await catchUp.before('status', request);
  expect(request.mock.calls).toEqual([['cluster']]);
});

test('a command fails if catching up fails', async () => {
  const timeout = fakeError('timeout', EXIT.failed, 'No response.', 'Try again.');
  await expect(new CatchUp().before('why', () => Promise.reject(timeout))).rejects.toBe(timeout);
});
