/** Queries that wait for a resolver which never answers. */
import { EventEmitter } from 'node:events';
import { expect, test, vi } from 'vitest';
import { PublicNames } from '../../../src/names/public-names.ts';
import { toIp } from '../../../src/net/ip.ts';

vi.mock('node:dgram', () => ({
  createSocket: () => Object.assign(new EventEmitter(), { connect: vi.fn(), close: vi.fn() }),
}));

test('a flood holds 256 queries, and the next one is taken when these are over', async () => {
  vi.spyOn(AbortSignal, 'timeout').mockImplementation(() => AbortSignal.abort());
  const names = new PublicNames();
  const ask = (name: string) => names.ask(name, toIp('192.0.2.53'));
  const held = Array.from({ length: 1000 }, (_, n) => ask(`web${n % 10}.app`)).filter((one) => one !== null);
  expect(await Promise.all(held)).toEqual(Array(256).fill(false));
  expect(await ask('db.app')).toBe(false);
});
