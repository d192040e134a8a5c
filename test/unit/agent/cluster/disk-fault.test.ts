/** What a start says of a disk that takes no writes. */
import { expect, test } from 'vitest';
import { onDisk } from '../../../../src/agent/cluster/disk-fault.ts';
import { EXIT, TsflannelError, userError } from '../../../../src/lib/errors.ts';

async function userErrorOf(error: unknown): Promise<unknown> {
  const caught = await onDisk('/data', Promise.reject(error)).catch((one: unknown) => one);
  return caught instanceof TsflannelError ? caught.refusal : caught;
}

test('a full, read-only or failing disk gives a clear error, however deeply the cause is nested', async () => {
  const errno = Object.assign(new Error('EROFS: read-only file system'), { code: 'EROFS' });
  const level = new Error('IO error: /data/raft/000019.log: No space left on device');
  for (const [error, reason] of [
    [errno, 'read-only'],
    [new Error('cannot write the Raft database', { cause: level }), 'is full'],
    [
      new Error('a', { cause: new Error('b', { cause: Object.assign(new Error(), { code: 'EIO' }) }) }),
      'disk reports I/O errors',
    ],
  ] as const)
    expect(await userErrorOf(error)).toMatchObject({
      code: 'disk-refuses',
      exitCode: 1,
      text: expect.stringMatching(new RegExp(`^The data directory /data cannot be written: .*${reason}`)),
    });
});

test('a disk error accounts for the control socket being on another disk', async () => {
  const error = Object.assign(new Error('listen'), { code: 'EROFS', address: '/run/agent.sock' });
  expect(await userErrorOf(error)).toMatchObject({
    text: '/run/agent.sock cannot be written: the file system is read-only.',
  });
});

test('errors that are not disk faults, or already have a clear message, pass through unchanged', async () => {
  const bug = new TypeError('x is not a function');
  expect(await userErrorOf(bug)).toBe(bug);
  const refusal = userError(
    'port-unavailable',
    EXIT.failed,
    'No space left on device is what it said.',
    'Go.',
  );
  expect(await userErrorOf(new TsflannelError(refusal))).toEqual(refusal);
  expect(await onDisk('/data', Promise.resolve(3))).toBe(3);
});
