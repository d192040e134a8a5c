import { Readable } from 'node:stream';
import { expect, it } from 'vitest';
import { readBounded } from '../../../../src/lib/async/read-bounded.ts';

it('returns a stream of exactly the limit whole', async () => {
  const stream = Readable.from([Buffer.from('ab'), 'é']);
  expect((await readBounded(stream, 4)).toString()).toBe('abé');
});

it('counts bytes, not characters', async () => {
  await expect(readBounded(Readable.from(['abé']), 3)).rejects.toThrow('longer than 3 bytes');
});

it("closes an endless stream, and throws the caller's error", async () => {
  const endless = new Readable({ read: () => endless.push('x') });
  const error = new Error('too much');
  await expect(readBounded(endless, 100, () => error)).rejects.toBe(error);
  expect(endless.destroyed).toBe(true);
});
