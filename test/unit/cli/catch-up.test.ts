import { expect, test, vi } from 'vitest';
import { CatchUp } from '../../../src/cli/catch-up.ts';
import { EXIT } from '../../../src/lib/errors.ts';
import { fakeError } from '../../support/fakes/fake-error.ts';

test('a command goes on if an older agent does not support catching up, and does not repeat the request', async () => {
  const unsupported = fakeError('protocol-mismatch', EXIT.failed, 'Unknown method.', 'Restart the agent.');
  const request = vi.fn().mockRejectedValue(unsupported);
  const catchUp = new CatchUp();
  await catchUp.before('why', request);
  await catchUp.before('status', request);
  expect(request.mock.calls).toEqual([['cluster']]);
});

test('a command fails if catching up fails for another reason', async () => {
  const timeout = fakeError('timeout', EXIT.failed, 'No response.', 'Try again.');
  await expect(new CatchUp().before('why', () => Promise.reject(timeout))).rejects.toBe(timeout);
});
