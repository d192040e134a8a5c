import { expect, test, vi } from 'vitest';
import { CatchUp } from '../../../src/cli/catch-up.ts';
import { EXIT, TsflannelError } from '../../../src/lib/errors.ts';

test('a command goes on if an older agent does not support catching up, and does not repeat the request', async () => {
  const unsupported = TsflannelError.of(
    'protocol-mismatch',
    EXIT.failed,
    'Unknown method.',
    'Restart the agent.',
  );
  const request = vi.fn().mockRejectedValue(unsupported);
  const catchUp = new CatchUp();
  await catchUp.before('why', request);
  await catchUp.before('status', request);
  expect(request.mock.calls).toEqual([['cluster']]);
});

test('a command fails if catching up fails for another reason', async () => {
  const timeout = TsflannelError.of('timeout', EXIT.failed, 'No response.', 'Try again.');
  await expect(new CatchUp().before('why', () => Promise.reject(timeout))).rejects.toBe(timeout);
});
